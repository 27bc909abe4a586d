// Connect's own server and client. `serve VERSION [KEY CERTIFICATE]`, or `call ADDRESS HOST PROTOCOL VERSION [duplex]`.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import http from "node:http";
import http2 from "node:http2";
import { create, createFileRegistry } from "@bufbuild/protobuf";
import { FileDescriptorProtoSchema } from "@bufbuild/protobuf/wkt";
import { Code, ConnectError, createClient } from "@connectrpc/connect";
import * as node from "@connectrpc/connect-node";

const method = (name, more) => ({ name, inputType: ".Text", outputType: ".Text", ...more });
const file = create(FileDescriptorProtoSchema, {
  name: "echo.proto",
  syntax: "proto3",
  messageType: [{ name: "Text", field: [{ name: "text", jsonName: "text", number: 1, type: 9, label: 1 }] }],
  service: [
    {
      name: "Echo",
      method: [
        method("Say"),
        method("Read", { options: { idempotencyLevel: 1 } }),
        method("Split", { serverStreaming: true }),
        method("Join", { clientStreaming: true }),
        method("Talk", { clientStreaming: true, serverStreaming: true }),
      ],
    },
  ],
});
const Echo = createFileRegistry(file, () => undefined).getService("Echo");

function serve(version, key, certificate) {
  const routes = (router) =>
    router.service(Echo, {
      say({ text }, context) {
        if (text === "fail") throw new ConnectError("as asked", Code.NotFound);
        context.responseTrailer.set("length", `${text.length}`);
        return { text };
      },
      read: (_, context) => ({ text: context.requestMethod }),
      async *split({ text }) {
        for (const letter of text) yield { text: letter };
      },
      async join(all) {
        return { text: (await Array.fromAsync(all, (one) => one.text)).join("") };
      },
      async *talk(all) {
        yield* all;
      },
    });
  const handler = node.connectNodeAdapter({ routes });
  const server = key
    ? http2.createSecureServer({ key: readFileSync(key), cert: readFileSync(certificate) }, handler)
    : (version === "2" ? http2 : http).createServer(handler);
  server.listen(process.env.PORT);
}

/** Each message is sent only after the answer to the one before. */
async function talk(client) {
  let answered = Promise.withResolvers();
  async function* questions() {
    for (const text of "abc") {
      yield { text };
      await answered.promise;
      answered = Promise.withResolvers();
    }
  }
  let heard = "";
  for await (const { text } of client.talk(questions())) {
    heard += text;
    answered.resolve();
  }
  assert.equal(heard, "abc");
}

async function call(address, host, protocol, httpVersion, duplex) {
  const client = createClient(
    Echo,
    node[`create${protocol}Transport`]({
      baseUrl: `http://${host}`,
      httpVersion,
      useHttpGet: true,
      defaultTimeoutMs: 20_000,
      nodeOptions: { lookup: (_name, _options, done) => done(null, [{ address, family: 4 }]) },
    }),
  );
  for (const text of ["hello", "x".repeat(1 << 20)]) {
    let trailers;
    const answer = await client.say({ text }, { onTrailer: (all) => (trailers = all) });
    assert.ok(answer.text === text);
    assert.equal(trailers.get("length"), `${text.length}`);
  }
  await assert.rejects(client.say({ text: "fail" }), { code: Code.NotFound, rawMessage: "as asked" });
  assert.equal((await client.read({})).text, protocol === "Connect" ? "GET" : "POST");
  const letters = await Array.fromAsync(client.split({ text: "abc" }));
  assert.equal(letters.length, 3);
  assert.equal((await client.join((async function* () { yield* letters; })())).text, "abc");
  if (duplex) await talk(client);
  process.exit(0);
}

const [role, ...words] = process.argv.slice(2);
await { serve, call }[role](...words);
