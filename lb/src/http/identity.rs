//! The headers that report a client and its protocol to a service.

use std::io::Write as _;
use std::net::IpAddr;

use hyper::header::{HeaderMap, HeaderName, HeaderValue};

use super::Arrival;
use super::headers::{split_port, write_number};

const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const X_FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const X_REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

#[derive(Debug, Clone, Copy)]
pub(super) struct Identity<'a> {
    arrival: &'a Arrival,
    /// The host as the client has written it.
    host: &'a HeaderValue,
}

impl<'a> Identity<'a> {
    pub(super) fn new(arrival: &'a Arrival, host: &'a HeaderValue) -> Self {
        Self { arrival, host }
    }

    pub(super) fn insert(self, headers: &mut HeaderMap) {
        let mut text = Vec::with_capacity(16);
        write_address(&mut text, self.arrival.from.ip());
        let client = HeaderValue::try_from(text)
            .unwrap_or_else(|_never| HeaderValue::from_static("unknown"));
        headers.insert(X_FORWARDED_FOR, client.clone());
        headers.insert(X_REAL_IP, client);
        headers.insert(X_FORWARDED_PROTO, HeaderValue::from_static(self.scheme()));
        headers.insert(X_FORWARDED_PORT, HeaderValue::from(self.port()));
        headers.insert(X_FORWARDED_HOST, self.host.clone());
    }

    /// Appends the same headers to an HTTP/1 head, which costs much less than a detour through a map.
    pub(super) fn write(self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"X-Forwarded-For: ");
        let start = out.len();
        write_address(out, self.arrival.from.ip());
        let address = start..out.len();
        out.extend_from_slice(b"\r\nX-Real-Ip: ");
        out.extend_from_within(address);
        out.extend_from_slice(b"\r\nX-Forwarded-Proto: ");
        out.extend_from_slice(self.scheme().as_bytes());
        out.extend_from_slice(b"\r\nX-Forwarded-Port: ");
        write_number(out, self.port().into());
        out.extend_from_slice(b"\r\nX-Forwarded-Host: ");
        out.extend_from_slice(self.host.as_bytes());
        out.extend_from_slice(b"\r\n");
    }

    fn scheme(self) -> &'static str {
        if self.arrival.secure { "https" } else { "http" }
    }

    /// The port that the client requested. A router may have mapped it to another port on this host.
    fn port(self) -> u16 {
        let named = self.host.to_str().ok();
        let named = named.and_then(|host| split_port(host).1.parse().ok());
        named.unwrap_or(if self.arrival.secure { 443 } else { 80 })
    }
}

fn write_address(out: &mut Vec<u8>, ip: IpAddr) {
    match ip.to_canonical() {
        IpAddr::V4(ip) => {
            for octet in ip.octets() {
                write_number(out, octet.into());
                out.push(b'.');
            }
            out.pop();
        }
        IpAddr::V6(ip) => {
            let _never_fails = write!(out, "{ip}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_and_inserted_headers_are_the_same() {
        for (from, secure, host, (client, scheme, port)) in [
            ("10.0.255.9:1", true, "a.org", ("10.0.255.9", "https", 443)),
            (
                "[::ffff:1.20.100.0]:1",
                false,
                "a.org:65535",
                ("1.20.100.0", "http", 65_535),
            ),
            (
                "[2001:db8::1]:1",
                false,
                "[::1]",
                ("2001:db8::1", "http", 80),
            ),
        ] {
            let from = from.parse().unwrap();
            let arrival = Arrival {
                from,
                to: from,
                secure,
            };
            let value = HeaderValue::from_static(host);
            let identity = Identity::new(&arrival, &value);
            let expected = format!(
                "X-Forwarded-For: {client}\r\nX-Real-Ip: {client}\r\nX-Forwarded-Proto: {scheme}\r\n\
                 X-Forwarded-Port: {port}\r\nX-Forwarded-Host: {host}\r\n"
            );
            let (mut written, mut headers) = (Vec::new(), HeaderMap::new());
            identity.write(&mut written);
            identity.insert(&mut headers);
            assert_eq!(written, expected.as_bytes());
            let line = |(name, value): (_, &HeaderValue)| {
                format!("{name}: {}\r\n", value.to_str().unwrap())
            };
            let inserted: String = headers.iter().map(line).collect();
            assert_eq!(inserted, expected.to_lowercase());
        }
    }
}
