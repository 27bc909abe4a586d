//! The PROXY protocol on the HTTP proxy's ports: a load balancer in front of this host sends the client's address
//! (haproxy's `doc/proxy-protocol.txt`). The header is read only from balancers that are configured as trusted.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::sleep;

const SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
const LINE: &[u8] = b"PROXY ";

/// Maximum bytes of a text header including its line ending, and of a binary header including extensions.
const MAX_LINE: usize = 107;
const MAX_HEADER: usize = 4_096;

/// Delay before checking for the rest of a header. Nearly all headers arrive in one piece.
const PAUSE: Duration = Duration::from_millis(5);

/// A connection's source and destination addresses.
pub(super) type Ends = (SocketAddr, SocketAddr);

#[derive(Debug, PartialEq, Eq)]
enum Found {
    /// A header of this length. The balancer's own connections have no addresses.
    Header(usize, Option<Ends>),
    Nothing,
    /// More bytes are needed to decide.
    Part,
}

/// Consumes the header if the connection starts with one.
pub(super) async fn ends(stream: &mut TcpStream) -> io::Result<Option<Ends>> {
    let mut seen = vec![0; MAX_HEADER];
    loop {
        let count = stream.peek(&mut seen).await?;
        match found(&seen[..count])? {
            Found::Header(length, ends) => {
                stream.read_exact(&mut seen[..length]).await?;
                return Ok(ends);
            }
            Found::Nothing => return Ok(None),
            Found::Part if count == 0 => return Ok(None),
            Found::Part => sleep(PAUSE).await,
        }
    }
}

fn found(seen: &[u8]) -> io::Result<Found> {
    let wrong = || io::Error::new(io::ErrorKind::InvalidData, "a broken PROXY header");
    if seen.starts_with(LINE) {
        let line = seen.windows(2).position(|end| end == b"\r\n");
        let Some(length) = line.filter(|length| length + 2 <= MAX_LINE) else {
            return match seen.len() < MAX_LINE {
                true => Ok(Found::Part),
                false => Err(wrong()),
            };
        };
        let text = std::str::from_utf8(&seen[LINE.len()..length]).unwrap_or_default();
        let words: Vec<&str> = text.split(' ').collect();
        let ends = match words.as_slice() {
            ["UNKNOWN", ..] => None,
            ["TCP4" | "TCP6", from, to, from_port, to_port] => {
                let end = |ip: &str, port: &str| -> Option<SocketAddr> {
                    Some(SocketAddr::new(ip.parse().ok()?, port.parse().ok()?))
                };
                let ends = end(from, from_port).zip(end(to, to_port));
                Some(ends.ok_or_else(wrong)?)
            }
            _ => return Err(wrong()),
        };
        return Ok(Found::Header(length + 2, ends));
    }
    if seen.starts_with(SIGNATURE) {
        return binary(seen).ok_or_else(wrong);
    }
    match LINE.starts_with(seen) || SIGNATURE.starts_with(seen) {
        true => Ok(Found::Part),
        false => Ok(Found::Nothing),
    }
}

/// Parses a version 2 header; `None` if it is malformed.
fn binary(seen: &[u8]) -> Option<Found> {
    let Some((&[command, family, high, low], body)) = seen[SIGNATURE.len()..].split_first_chunk()
    else {
        return Some(Found::Part);
    };
    let length = usize::from(u16::from_be_bytes([high, low]));
    let whole = SIGNATURE.len() + 4 + length;
    if whole > MAX_HEADER {
        return None;
    }
    let Some(body) = body.get(..length) else {
        return Some(Found::Part);
    };
    let ends = match (command, family) {
        (0x21, 0x11) => ends_of::<4>(body),
        (0x21, 0x21) => ends_of::<16>(body),
        (0x20 | 0x21, _) => return Some(Found::Header(whole, None)),
        _ => None,
    };
    ends.map(|ends| Found::Header(whole, Some(ends)))
}

fn ends_of<const N: usize>(body: &[u8]) -> Option<Ends>
where
    IpAddr: From<[u8; N]>,
{
    let (from, rest) = body.split_first_chunk::<N>()?;
    let (to, rest) = rest.split_first_chunk::<N>()?;
    let port = |at: usize| Some(u16::from_be_bytes([*rest.get(at)?, *rest.get(at + 1)?]));
    let end = |ip: &[u8; N], port| SocketAddr::new(IpAddr::from(*ip), port);
    Some((end(from, port(0)?), end(to, port(2)?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ends(from: &str, to: &str) -> Option<Ends> {
        Some((from.parse().unwrap(), to.parse().unwrap()))
    }

    #[test]
    fn both_versions_are_read() {
        let line = b"PROXY TCP4 192.0.2.7 10.0.0.1 5000 443\r\nGET / HTTP/1.1\r\n";
        let expected = ends("192.0.2.7:5000", "10.0.0.1:443");
        assert_eq!(found(line).unwrap(), Found::Header(40, expected));
        let mut header = SIGNATURE.to_vec();
        header.extend_from_slice(&[
            0x21, 0x11, 0, 15, 192, 0, 2, 7, 10, 0, 0, 1, 0x13, 0x88, 1, 0xbb,
        ]);
        // An extension that balancers append.
        header.extend_from_slice(&[4, 0, 0]);
        assert_eq!(found(&header).unwrap(), Found::Header(31, expected));
        assert_eq!(found(&header[..30]).unwrap(), Found::Part);
        let own = [SIGNATURE, &[0x20, 0, 0, 0]].concat();
        assert_eq!(found(&own).unwrap(), Found::Header(16, None));
        assert_eq!(
            found(b"PROXY UNKNOWN\r\n").unwrap(),
            Found::Header(15, None)
        );
    }

    #[test]
    fn a_connection_without_one_is_left_alone() {
        for (seen, expected) in [
            (&b"GET / HTTP/1.1\r\n"[..], Found::Nothing),
            (b"PRI * HTTP/2.0\r\n", Found::Nothing),
            (b"\x16\x03\x01", Found::Nothing),
            (b"PR", Found::Part),
            (b"\r\n\r\n", Found::Part),
            (b"PROXY TCP4 1.2.3.4", Found::Part),
        ] {
            assert_eq!(found(seen).unwrap(), expected, "{seen:?}");
        }
        for broken in [
            &b"PROXY TCP4 a b c d\r\n"[..],
            b"PROXY\x20\r\n",
            &[b"PROXY TCP4 ", &[b'1'; 200][..]].concat(),
            &[SIGNATURE, &[0x21, 0x11, 0, 1, 0]].concat(),
            &[SIGNATURE, &[0x21, 0x11, 0xff, 0xff]].concat(),
        ] {
            assert!(found(broken).is_err(), "{broken:?}");
        }
    }
}
