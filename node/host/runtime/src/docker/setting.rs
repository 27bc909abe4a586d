//! The label that identifies a container's creation settings beyond its specification.
//!
//! These settings cannot be changed later, so a container whose label differs is created again and loses its files.
//! The hashed text is therefore a stored format: it must not follow the names of types or fields.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::join::Joined;
use crate::Resolver;

#[derive(Debug)]
pub(super) struct Setting<'a> {
    /// The outputs of jobs, as environment variables.
    pub(super) outputs: &'a BTreeMap<String, String>,
    pub(super) resolver: Option<&'a Resolver>,
    pub(super) publish_on: Option<IpAddr>,
    /// The bridge that the container is created in, and the others.
    pub(super) bridges: Option<(&'a str, &'a [String])>,
    pub(super) joined: &'a Joined,
}

impl Setting<'_> {
    pub(super) fn label(&self) -> String {
        blake3::hash(self.text().as_bytes()).to_hex()[..16].to_owned()
    }

    fn text(&self) -> String {
        let resolver = self.resolver.map(|Resolver { address, suffix }| {
            format!("Resolver {{ address: {address}, suffix: {suffix:?} }}")
        });
        let bridges = self
            .bridges
            .map(|(first, others)| format!("Rooms {{ first: {first:?}, others: {others:?} }}"));
        let publish_on = self.publish_on.map(|address| address.to_string());
        let [resolver, publish_on, bridges] = [resolver, publish_on, bridges]
            .map(|part| part.map_or("None".to_owned(), |text| format!("Some({text})")));
        let (outputs, joined) = (self.outputs, self.joined);
        format!("({outputs:?}, {resolver}, {publish_on}, {bridges}, {joined:?})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_those_that_existing_containers_have() {
        let empty = BTreeMap::new();
        let plain = Setting {
            outputs: &empty,
            resolver: None,
            publish_on: None,
            bridges: None,
            joined: &empty,
        };
        assert_eq!(plain.text(), "({}, None, None, None, {})");
        assert_eq!(plain.label(), "4daaa7afd7717be7");
        let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        let full = Setting {
            outputs: &[pair("A", "it's \"ä\"\n"), pair("B", "")].into(),
            resolver: Some(&Resolver {
                address: [172, 17, 0, 1].into(),
                suffix: "dunlin".to_owned(),
            }),
            publish_on: "fd00::1".parse().ok(),
            bridges: Some(("front", &["back".to_owned(), "bridge".to_owned()])),
            joined: &[pair("vpn", "abc")].into(),
        };
        let text = concat!(
            r#"({"A": "it's \"ä\"\n", "B": ""}, Some(Resolver { address: 172.17.0.1, suffix: "dunlin" }), "#,
            r#"Some(fd00::1), Some(Rooms { first: "front", others: ["back", "bridge"] }), {"vpn": "abc"})"#,
        );
        assert_eq!(full.text(), text);
    }
}
