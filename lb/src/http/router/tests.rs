use dunlin_model::{PortSpec, TrafficPolicy};
use proptest::collection;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use super::*;

impl Headers for () {
    fn has(&self, _name: &str, _value: &str) -> bool {
        false
    }
}

fn route(host: &str, path: &str) -> HttpRoute {
    HttpRoute {
        host: host.to_owned(),
        path: path.to_owned(),
        ..HttpRoute::default()
    }
}

fn table(services: Vec<(&str, Vec<HttpRoute>)>) -> RouteTable {
    let mut table = RouteTable::default();
    for (name, http) in services {
        let tcp = |target| PortSpec {
            target,
            ..PortSpec::default()
        };
        let udp = PortSpec {
            protocol: Protocol::Udp,
            ..tcp(53)
        };
        let route = ServiceRoute {
            ports: vec![udp, tcp(8080), tcp(80)],
            traffic: TrafficPolicy {
                http,
                ..TrafficPolicy::default()
            },
            ..ServiceRoute::default()
        };
        table.services.insert(name.parse().unwrap(), route);
    }
    table
}

fn asked<'a>(host: &'a str, path: &'a str) -> Asked<'a> {
    Asked {
        host,
        path,
        query: Some("a=1&b"),
        method: "GET",
        headers: &(),
        client: [10, 0, 0, 1].into(),
    }
}

fn found(router: &Router, host: &str, path: &str) -> Option<String> {
    let found = router.find(&asked(host, path)).unwrap()?;
    Some(found.entry.service.to_string())
}

#[test]
fn the_nearest_host_and_the_longest_path_get_a_request() {
    let router = Router::new(&table(vec![
        ("a/web", vec![route("a.org", ""), route("", "")]),
        ("a/api", vec![route("a.org", "/api")]),
        ("a/docs", vec![route("a.org", "/api/docs")]),
        ("b/wild", vec![route("*.b.org", "")]),
        ("b/one", vec![route("one.b.org", "/only")]),
    ]));
    let of = |host, path| found(&router, host, path);
    assert_eq!(of("a.org", "/"), Some("a/web".to_owned()));
    assert_eq!(of("a.org", "/api/x"), Some("a/api".to_owned()));
    assert_eq!(of("a.org", "/api/docs/1"), Some("a/docs".to_owned()));
    assert_eq!(of("two.b.org", "/"), Some("b/wild".to_owned()));
    assert_eq!(of("one.b.org", "/only"), Some("b/one".to_owned()));
    // The exact host wins even if none of its paths match.
    assert_eq!(of("one.b.org", "/"), None);
    assert_eq!(of("b.org", "/"), Some("a/web".to_owned()), "any host");
    let found = router.find(&asked("a.org", "/")).unwrap().unwrap();
    assert_eq!(
        found.entry.port.as_ref().map(|port| port.target),
        Some(8080)
    );
}

#[test]
fn a_host_that_two_namespaces_took_apart_is_one_ones_everywhere() {
    let router = Router::new(&table(vec![
        ("b/web", vec![route("a.org", "/longer")]),
        ("a/web", vec![route("a.org", "")]),
    ]));
    assert_eq!(found(&router, "a.org", "/longer"), Some("a/web".to_owned()));
    assert_eq!(router.entries().count(), 1);
}

#[test]
fn all_conditions_must_hold() {
    let with = |condition| HttpRoute {
        when: vec![condition],
        ..route("a.org", "")
    };
    let header = HttpCondition::Header {
        name: "x-beta".to_owned(),
        value: "1".to_owned(),
        not: false,
    };
    let cases = [
        (
            HttpCondition::Path {
                value: "/x".to_owned(),
                not: false,
            },
            true,
        ),
        (
            HttpCondition::Method {
                value: "GET".to_owned(),
                not: true,
            },
            false,
        ),
        (
            HttpCondition::Query {
                name: "b".to_owned(),
                value: None,
                not: false,
            },
            true,
        ),
        (
            HttpCondition::Query {
                name: "a".to_owned(),
                value: Some("2".to_owned()),
                not: false,
            },
            false,
        ),
        (
            HttpCondition::Client {
                value: "10.0.0.0/8".parse().unwrap(),
                not: false,
            },
            true,
        ),
        (header.clone(), false),
        (path_matches("^/[x-z]$", false), true),
        (path_matches("^/[x-z]$", true), false),
    ];
    for (condition, holds) in cases {
        let text = format!("{condition:?}");
        let router = Router::new(&table(vec![("web", vec![with(condition)])]));
        let is_found = router.find(&asked("a.org", "/x")).unwrap().is_some();
        assert_eq!(is_found, holds, "{text}");
    }
    let router = Router::new(&table(vec![("web", vec![with(header)])]));
    let asked = Asked {
        headers: &TestHeaders(&[("x-beta", "1")]),
        ..asked("a.org", "/")
    };
    assert!(router.find(&asked).unwrap().is_some());
}

#[derive(Debug)]
struct TestHeaders<'a>(&'a [(&'a str, &'a str)]);

impl Headers for TestHeaders<'_> {
    fn has(&self, name: &str, value: &str) -> bool {
        self.0.contains(&(name, value))
    }
}

fn path_matches(value: &str, not: bool) -> HttpCondition {
    HttpCondition::PathMatches {
        value: value.to_owned(),
        not,
    }
}

#[test]
fn an_expression_chooses_among_the_names_of_a_host() {
    let numbered = HttpRoute {
        when: vec![HttpCondition::HostMatches {
            value: r"^api-[0-9]+\.a\.org$".to_owned(),
            not: false,
        }],
        ..route("*.a.org", "")
    };
    let open = || ("a/web", vec![route("*.a.org", "")]);
    let both = Router::new(&table(vec![("a/api", vec![numbered.clone()]), open()]));
    for (host, expected) in [("api-7.a.org", "a/api"), ("api-x.a.org", "a/web")] {
        let found = found(&both, host, "/");
        assert_eq!(found.as_deref(), Some(expected), "{host}");
    }
    let alone = Router::new(&table(vec![("a/api", vec![numbered])]));
    assert_eq!(found(&alone, "shop.a.org", "/"), None);
}

#[test]
fn a_route_of_a_later_release_hides_those_behind_it() {
    let later = HttpRoute {
        when: vec![HttpCondition::Unknown],
        ..route("a.org", "/admin")
    };
    let router = Router::new(&table(vec![("web", vec![later, route("a.org", "")])]));
    let is_known = |path| {
        let found = router.find(&asked("a.org", path)).unwrap();
        found.unwrap().entry.known
    };
    assert!(!is_known("/admin") && is_known("/"));
}

fn guarded(path: &str) -> HttpRoute {
    HttpRoute {
        steps: vec![HttpStep::BasicAuth {
            users: Vec::new(),
            realm: None,
            remove_header: false,
        }],
        ..route("a.org", path)
    }
}

#[test]
fn paths_arrive_as_sent_unless_a_rule_depends_on_their_spelling() {
    let open = Router::new(&table(vec![("web", vec![route("a.org", "")])]));
    let rules = vec![
        route("a.org", ""),
        guarded("/admin"),
        route("a.org", "/api"),
    ];
    let guarded = Router::new(&table(vec![("web", rules)]));
    let led = |router: &Router, path| match router.find(&asked("a.org", path)) {
        Ok(Some(found)) => format!(
            "{} {}",
            found.entry.route.path,
            found.path.as_deref().unwrap_or("as sent")
        ),
        Ok(None) => "nowhere".to_owned(),
        Err(AmbiguousPath) => "refused".to_owned(),
    };
    for path in ["//x", "/../%61dmin", "/a%2F..%2Fb", "/%00", "/a;b"] {
        assert_eq!(led(&open, path), " as sent", "{path}");
    }
    for (path, expected) in [
        ("/api/v4/projects/group%2Fadmin", "/api as sent"),
        ("/_matrix/rooms/!x%2Fy%3Aa.org/state//", " as sent"),
        ("/plain/https://b.org/x.png", " as sent"),
        ("/api//admin", "/api as sent"),
        ("/admin%2Fx", "/admin as sent"),
        ("//admin", "/admin /admin"),
        ("/./admin", "/admin /admin"),
        ("/x/../admin?", "/admin /admin%3F"),
        ("/%61dmin", "/admin /admin"),
        ("/api/../admin", "/admin /admin"),
        ("/admin/../x", " /x"),
        ("/%2Fadmin", "refused"),
        ("/x%2f..%2fadmin", "refused"),
        ("/x/..;/admin", "refused"),
        ("/%5cadmin", "refused"),
        ("/;x/admin", "refused"),
        ("/%2561dmin", "refused"),
        ("/a%00", "refused"),
    ] {
        assert_eq!(led(&guarded, path), expected, "{path}");
    }
}

// docs/operate/security.md: another spelling of a path
#[test]
fn no_spelling_avoids_an_expression() {
    let admin = HttpRoute {
        when: vec![path_matches("^/adm[a-z]*", false)],
        ..guarded("")
    };
    let router = Router::new(&table(vec![("web", vec![admin, route("a.org", "")])]));
    for path in ["/admin", "//admin", "/%61dmin", "/x/../admin", "/%2Fadmin"] {
        let found = router.find(&asked("a.org", path));
        let is_open = matches!(found, Ok(Some(found)) if found.entry.route.steps.is_empty());
        assert!(!is_open, "{path}");
    }
    let found = router.find(&asked("a.org", "/x")).unwrap().unwrap();
    assert!(found.entry.route.steps.is_empty());
}

/// Simulates the ways in which programs transform a path before they match it.
fn read(path: &str, how: u32) -> String {
    let mut path = path.to_owned();
    for _round in 0..(how & 3) {
        let mut text = path.as_str();
        let mut decoded = String::new();
        while let Some(letter) = text.chars().next() {
            let code = text.get(1..3).filter(|_| letter == '%');
            match code.and_then(|code| u8::from_str_radix(code, 16).ok()) {
                Some(byte) => {
                    decoded.push(char::from(byte));
                    text = &text[3..];
                }
                None => {
                    decoded.push(letter);
                    text = &text[letter.len_utf8()..];
                }
            }
        }
        path = decoded;
    }
    if how & 4 != 0 {
        path = path.replace('\\', "/");
    }
    let parts = path.split('/');
    let mut parts: Vec<&str> = match how & 8 != 0 {
        true => parts.map(|part| part.split(';').next().unwrap()).collect(),
        false => parts.collect(),
    };
    if how & 16 != 0 {
        parts.retain(|part| !part.is_empty());
        parts.insert(0, "");
    }
    if how & 32 != 0 {
        let mut kept = Vec::new();
        for part in parts.into_iter().skip(1) {
            match part {
                "." => {}
                ".." => drop(kept.pop()),
                part => kept.push(part),
            }
        }
        return format!("/{}", kept.join("/"));
    }
    parts.join("/")
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 4_000,
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(7),
        ..ProptestConfig::default()
    })]

    /// Holds both for a protected path below an open one and for the reverse.
    #[test]
    fn no_spelling_avoids_a_password(
        parts in collection::vec(select(PIECES), 1..8),
    ) {
        let path = format!("/{}", parts.concat());
        let below = vec![route("a.org", ""), guarded("/admin")];
        let above = vec![guarded(""), route("a.org", "/open")];
        for (rules, prefix, is_secret) in [(below, "/admin", true), (above, "/open", false)] {
            let router = Router::new(&table(vec![("web", rules)]));
            let Ok(Some(found)) = router.find(&asked("a.org", &path)) else {
                continue;
            };
            if found.entry.route.steps.is_empty() {
                let arrives = found.path.as_deref().unwrap_or(&path);
                for how in 0..64 {
                    let seen = read(arrives, how);
                    prop_assert!(
                        seen.starts_with(prefix) != is_secret,
                        "{path} arrives as {arrives}, read as {seen}"
                    );
                }
            }
        }
    }
}

const PIECES: &[&str] = &[
    "admin",
    "open",
    "%61dmin",
    "adm%69n",
    "%2561dmin",
    "o%70en",
    "x",
    "/",
    "//",
    "/./",
    "/../",
    "..",
    ".",
    "%2e",
    "%2F",
    "%252f",
    "\\",
    "%5C",
    ";",
    ";a=b",
    "%3b",
    "%",
    "%25",
];

#[test]
fn an_outgoing_route_serves_until_its_successor_is_ready() {
    let outgoing = HttpRoute {
        outgoing: true,
        priority: Some(5),
        ..route("a.org", "")
    };
    let ready = dunlin_model::route::Backend {
        slot: dunlin_model::Slot::Replica(0),
        node: dunlin_model::NodeId::from_bytes([1; 32]),
        epoch: 1,
        endpoints: vec![dunlin_model::Endpoint {
            target: 8080,
            protocol: Protocol::Tcp,
            address: ([127, 0, 0, 1], 1).into(),
            more: 0,
        }],
    };
    for new in ["a/api", "a/website"] {
        for (are_ready, owner) in [
            (vec!["a/app"], "a/app"),
            (vec!["a/app", new], new),
            (vec![new], new),
            (vec![], new),
        ] {
            let old = ("a/app", vec![outgoing.clone()]);
            let mut table = table(vec![old, (new, vec![route("a.org", "")])]);
            for name in &are_ready {
                let service = table.services.get_mut(&name.parse().unwrap());
                service.unwrap().backends.push(ready.clone());
            }
            let router = Router::new(&table);
            assert_eq!(found(&router, "a.org", "/").unwrap(), owner);
            assert_eq!(router.entries().count(), 1, "{are_ready:?}");
        }
    }
}

#[test]
fn a_route_that_another_service_has_too_is_listed_once() {
    let router = Router::new(&table(vec![
        ("a/one", vec![route("a.org", "")]),
        ("a/two", vec![route("a.org", ""), route("a.org", "/two")]),
    ]));
    let entries = router.entries();
    let listed = entries.map(|entry| format!("{}{}", entry.service, entry.route.path));
    assert_eq!(listed.collect::<Vec<_>>(), ["a/two/two", "a/one"]);
}
