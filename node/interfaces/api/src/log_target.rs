//! Addresses of log targets.

use std::fmt;
use std::str::FromStr;

use dunlin_model::{BadUrl, Url};
use thiserror::Error;

/// The kind of service that receives log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogService {
    /// RFC 5424 over TCP, UDP or TLS.
    Syslog,
    Loki,
    /// OpenTelemetry's protocol over HTTP.
    OpenTelemetry,
}

/// A log service and its URL. The whole URL is a secret, so only the host is displayed.
#[derive(Clone, PartialEq, Eq)]
pub struct LogAddress {
    pub service: LogService,
    /// Its scheme is `http` or `https`; for syslog `tcp`, `udp` or `tls`.
    pub url: Url,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum BadLogAddress {
    #[error(
        "an address of logs begins with syslog://, syslog+udp://, syslog+tls://, loki+http://, loki+https://, otlp+http:// or otlp+https://"
    )]
    Scheme,
    #[error(transparent)]
    Url(#[from] BadUrl),
}

impl FromStr for LogAddress {
    type Err = BadLogAddress;

    fn from_str(text: &str) -> Result<Self, BadLogAddress> {
        let mut url: Url = text.parse()?;
        let (service, scheme, path) = match url.scheme.as_str() {
            "syslog" | "syslog+tcp" => (LogService::Syslog, "tcp", ""),
            "syslog+udp" => (LogService::Syslog, "udp", ""),
            "syslog+tls" => (LogService::Syslog, "tls", ""),
            "loki+http" => (LogService::Loki, "http", "/loki/api/v1/push"),
            "loki" | "loki+https" => (LogService::Loki, "https", "/loki/api/v1/push"),
            "otlp+http" => (LogService::OpenTelemetry, "http", "/v1/logs"),
            "otlp" | "otlp+https" => (LogService::OpenTelemetry, "https", "/v1/logs"),
            _ => return Err(BadLogAddress::Scheme),
        };
        url.scheme = scheme.to_owned();
        if url.path() == "/" {
            url.set_path(path);
        }
        Ok(Self { service, url })
    }
}

impl fmt::Display for LogAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let service = match self.service {
            LogService::Syslog => "syslog",
            LogService::Loki => "Loki",
            LogService::OpenTelemetry => "OpenTelemetry",
        };
        write!(f, "{service} at {}", self.url.authority())
    }
}

impl fmt::Debug for LogAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LogAddress({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_needs_only_what_differs() {
        let read = |text: &str| text.parse::<LogAddress>();
        let path = |text: &str| read(text).unwrap().url.path_and_query().to_owned();
        assert_eq!(path("loki+http://logs:3100"), "/loki/api/v1/push");
        assert_eq!(path("loki://logs/?tenant=a"), "/loki/api/v1/push?tenant=a");
        assert_eq!(path("otlp+http://logs:4318/own"), "/own");
        let syslog = read("syslog+udp://logs:514").unwrap();
        assert_eq!(
            (syslog.service, syslog.url.scheme.as_str()),
            (LogService::Syslog, "udp")
        );
        assert_eq!(
            format!("{:?}", read("loki://me:pw@logs/x")),
            "Ok(LogAddress(Loki at logs))"
        );
        for bad in ["", "logs", "https://logs/", "syslog://", "loki://lo gs"] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }
}
