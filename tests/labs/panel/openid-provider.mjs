// An OpenID provider for the lab of logins: node openid-provider.mjs ADDRESS PORT REDIRECT
// Any name logs in. As the standard has it, the claims are at UserInfo and not in the ID token.
import { createServer } from "node:http";
import Provider from "oidc-provider";

const [address, port, redirect] = process.argv.slice(2);
const client = (method) => ({
  client_id: method,
  client_secret: "s3cret +/:",
  redirect_uris: [redirect],
  token_endpoint_auth_method: `client_secret_${method}`,
});
const provider = new Provider(`http://${address}:${port}/`, {
  clients: [client("basic"), client("post")],
  claims: { email: ["email", "email_verified"], profile: ["name"], groups: ["groups"] },
  pkce: { required: () => true },
  findAccount: (_, sub) => ({
    accountId: sub,
    claims: () => ({
      sub,
      email: `${sub}@example.org`,
      email_verified: sub === "eve" ? undefined : true,
      groups: sub === "ben" ? ["dev", "ops"] : [],
    }),
  }),
});
createServer(provider.callback()).listen(Number(port), address, () => console.log("listening"));
