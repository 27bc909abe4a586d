//! `x-dunlin.http`: the requests that the HTTP proxy routes to a service.

use super::{Section, yes};

pub const HTTP: Section = Section {
    path: "services.<name>.x-dunlin.http[]",
    keys: &[
        yes(
            "host",
            "`*.example.org` means all names one label below; default: any name that no other service has",
        ),
        yes("path", "what the path begins with; default: any"),
        yes(
            "port",
            "of the service, also without an entry in `ports`; default: its first TCP port",
        ),
        yes("strip_path", "`true`: removes what `path` says"),
        yes(
            "users",
            "users that have access: lines of `htpasswd`, with `$` written as `$$`",
        ),
        yes(
            "auth",
            "a service that authorises requests, such as `http://authelia:9091/api/authz/forward-auth`: a status from 200 to 299 lets a request pass, any other answer goes to the client",
        ),
        yes(
            "auth_headers",
            "headers of its answer that the service gets, such as `Remote-User`",
        ),
        yes("allow", "networks that have access; default: all"),
        yes("headers", "response headers; an empty value removes one"),
        yes("max_body", "longest body of a request, such as `50m`"),
        yes(
            "compress",
            "`true`: compresses text for clients that take gzip",
        ),
        yes(
            "sticky",
            "`true`, or the name of a cookie: a client stays at its first replica",
        ),
        yes(
            "scheme",
            "`https` if the service itself speaks HTTPS; its certificate is not verified",
        ),
        yes(
            "protocol",
            "`http1` or `http2`: the [version](https.md#protocols) in which the service gets all requests",
        ),
        yes(
            "certificate",
            "`acme`, `internal`, `off`, or a secret ([sources](../guides/https.md#certificates)); default: by the name",
        ),
        yes(
            "plain",
            "`true`: answers requests without TLS too, instead of redirecting them; `false`: never does, even before there is a trusted certificate",
        ),
    ],
};
