use std::str::FromStr;

use super::*;

fn list<T: FromStr<Err = String>>(text: &str) -> Option<Vec<T>> {
    let rules = text.split_whitespace().map(|rule| rule.parse().unwrap());
    (text != "-").then(|| rules.collect())
}

fn service(key: &str, callers: &str, egress: &str, namespace: &NamespaceRules) -> ServiceRules {
    let mut spec = ServiceSpec::default();
    (spec.traffic.callers, spec.traffic.egress) = (list(callers), list(egress));
    let key: ServiceKey = key.parse().unwrap();
    spec.labels.insert("a.b/app".into(), key.name().into());
    ServiceRules::of(&key, &spec, namespace)
}

#[test]
fn a_service_on_internal_networks_calls_nothing_outside() {
    for (networks, passes) in [
        (&["back"][..], false),
        (&["back", "front"], true),
        (&[], true),
    ] {
        let options = serde_json::json!({"network_options": {"back": {"internal": true}}});
        let spec = serde_json::json!({"networks": networks, "container": options});
        let (key, spec) = (
            "p/app".parse().unwrap(),
            serde_json::from_value(spec).unwrap(),
        );
        let rules = ServiceRules::of(&key, &spec, &NamespaceRules::default());
        let refusal = rules.refuses_egress(None, Some([192, 0, 2, 7].into()), (Protocol::Tcp, 80));
        assert_eq!(refusal.is_none(), passes, "{networks:?}");
    }
}

#[test]
fn rules_are_stored_as_they_are_written() {
    for text in "web * web:80 shop/api:53/udp */* shop/*:8000-8099/tcp */a.b/c=d+e=f:1".split(' ') {
        assert_eq!(text.parse::<CallerRule>().unwrap().to_string(), text);
    }
    let outside =
        "10.0.0.0/8:443 1.2.3.4 [fd00::/8]:53/udp [::/0] a.org *.a.org:1-2 *.lan public:443";
    for text in outside.split(' ') {
        assert_eq!(text.parse::<EgressRule>().unwrap().to_string(), text);
    }
    for (text, shown) in [("API.a.org.", "api.a.org"), ("fd00::1", "[fd00::1/128]")] {
        assert_eq!(text.parse::<EgressRule>().unwrap().to_string(), shown);
    }
}

#[test]
fn malformed_rules_are_refused() {
    let callers =
        "|/|a/|a/b/c|web:|web:0|web:9-1|web:70000|web:1/sctp|10.0.0.0/8|a b|a/=b|a/b=c+d|w*|a:1:2";
    for text in callers.split('|') {
        assert!(text.parse::<CallerRule>().is_err(), "{text}");
    }
    let outside = "|db|*|10.0.0|10.0.0.256|10.0.0.0/33|a..org|a.*.org|https://a.org|a.org/x|a.org:x|a.org;}|ä.org|[::1]x";
    for text in outside.split('|') {
        assert!(text.parse::<EgressRule>().is_err(), "{text}");
    }
}

#[test]
fn a_call_passes_the_own_or_default_list_and_the_ceiling() {
    // The rules of shop/db, the default and the ceiling; the caller and its port.
    for (own, default, ceiling, caller, port, passes) in [
        ("-", "-", "-", "shop/web", 1, true),
        ("-", "-", "-", "blog/web", 1, false),
        ("", "-", "-", "shop/web", 1, false),
        ("", "", "", "shop/db", 1, true),
        ("web:5432", "-", "-", "shop/web", 5432, true),
        ("web:5432", "-", "-", "shop/web", 5433, false),
        ("web:5432/udp", "-", "-", "shop/web", 5432, false),
        ("web", "-", "-", "blog/web", 1, false),
        ("*", "-", "-", "blog/web", 1, false),
        ("blog/web", "-", "-", "blog/web", 1, true),
        ("blog/web", "-", "-", "shop/web", 1, false),
        ("blog/*", "-", "-", "blog--at-oslo/web", 1, true),
        ("*/a.b/app=web", "-", "-", "blog/web", 1, true),
        ("*/a.b/app=web+x=y", "-", "-", "blog/web", 1, false),
        ("-", "", "-", "shop/web", 1, false),
        ("web", "", "-", "shop/web", 1, true),
        ("blog/web", "-", "*", "blog/web", 1, false),
        ("web:1-10", "-", "*:5-20", "shop/web", 7, true),
        ("web:1-10", "-", "*:5-20", "shop/web", 4, false),
        // A ceiling opens nothing.
        ("-", "-", "*/*", "blog/web", 1, false),
        ("-", "-", "*/*", "shop/web", 1, true),
    ] {
        let namespace = NamespaceRules {
            callers: list(default),
            max_callers: list(ceiling),
            ..NamespaceRules::default()
        };
        let db = service("shop/db", own, "-", &namespace);
        let from = service(caller, "-", "-", &NamespaceRules::default());
        let refusal = db.refuses_call(&from, (Protocol::Tcp, port));
        assert_eq!(
            refusal.is_none(),
            passes,
            "{own}|{default}|{ceiling}|{caller}:{port}"
        );
    }
}

#[test]
fn sites_of_one_project_stay_apart() {
    let none = NamespaceRules::default();
    let db = service("till--at-oslo/db", "till/web", "-", &none);
    let may_call = |key| !db.ports_for(&service(key, "-", "-", &none)).is_empty();
    assert!(may_call("till--at-oslo/web") && !may_call("till--at-rome/web"));
}

#[test]
fn a_refusal_names_the_list() {
    let namespace = NamespaceRules {
        max_egress: list("public"),
        ..NamespaceRules::default()
    };
    let web = service("shop/web", "-", "*.a.org:443 10.0.0.0/8", &namespace);
    let why =
        |name, ip: &str, port| web.refuses_egress(name, ip.parse().ok(), (Protocol::Tcp, port));
    assert_eq!(why(Some("x.y.a.org"), "203.0.113.1", 443), None);
    let own = "it is not in the egress of shop/web: *.a.org:443, 10.0.0.0/8";
    for (name, port) in [("a.org", 443), ("xa.org", 443), ("x.a.org", 80)] {
        assert_eq!(why(Some(name), "203.0.113.1", port).unwrap(), own);
    }
    let ceiling = "it is not in the egress of shop/web: public (the ceiling of its namespace)";
    assert_eq!(why(None, "10.0.0.1", 1).unwrap(), ceiling);
    assert_eq!(why(Some("x.a.org"), "169.254.0.9", 443).unwrap(), ceiling);
}

#[test]
fn rates_are_bits_and_stay_below_the_ceiling() {
    let limits = |text: &str| text.parse::<Bandwidth>().unwrap();
    assert_eq!(limits("1.5 Mbit/s").outbound, Some(1_500_000));
    for bad in [
        "", "50", "50mb", "50mbps", "0mbit", "-1mbit", "nanmbit", "1e9gbit", "up=1mbit",
    ] {
        assert!(bad.parse::<Bandwidth>().is_err(), "{bad}");
    }
    let within = |own, default, ceiling| limits(own).within(limits(default), limits(ceiling));
    assert!(within("any", "any", "any").is_unlimited());
    assert_eq!(within("any", "any", "2gbit").to_string(), "2gbit");
    assert_eq!(
        within("in=90mbit", "10mbit", "50mbit").to_string(),
        "in=50mbit,out=10mbit"
    );
}

#[test]
fn a_rollback_keeps_the_present_rules() {
    let (mut earlier, mut present) = (ServiceSpec::default(), ServiceSpec::default());
    earlier.traffic.egress = list("public");
    (present.traffic.callers, present.traffic.egress) = (list("web"), list("10.0.0.1"));
    present.require_features();
    earlier.prepare_rollback(&present);
    assert_eq!(earlier, present);
}

#[test]
fn only_a_change_that_drops_a_call_tightens() {
    let open = NamespaceRules::default();
    for (before, after, tightens) in [
        ("-", "web", true),
        ("-", "*/*", false),
        ("web", "-", false),
        ("web", "", true),
        ("web api", "api p/web", false),
        ("web api", "web", true),
        ("web:80/tcp", "web:80-90 api", false),
        ("web:80", "web:80/tcp", true),
        ("web", "web:1-65535", true),
        ("web q/api", "* q/*", false),
        ("*/web", "* q/web", true),
        ("q/a=1+b=2", "q/a=1", false),
        ("q/a=1", "q/a=1+b=2", true),
    ] {
        let [old, new] = [before, after].map(|callers| service("p/db", callers, "-", &open));
        assert_eq!(new.tighten(&old), tightens, "{before} -> {after}");
    }
    for (before, after, tightens) in [
        ("-", "public", true),
        ("-", "0.0.0.0/0", true),
        ("a.org", "0.0.0.0/0 ::/0", false),
        ("10.1.0.0/16:443", "10.0.0.0/8", false),
        ("10.0.0.0/8", "10.0.0.0/16", true),
        ("a.b.org *.c.b.org", "*.b.org", false),
        ("*.b.org", "a.b.org", true),
        ("8.8.8.8 public:443", "public", false),
        ("10.0.0.1", "public", true),
        ("a.org", "public", true),
    ] {
        let [old, new] = [before, after].map(|egress| service("p/db", "-", egress, &open));
        assert_eq!(new.tighten(&old), tightens, "{before} -> {after}");
    }
    let ceiling = NamespaceRules {
        max_egress: list("a.org"),
        ..open
    };
    let [old, new] = ["a.org b.org", "a.org"].map(|egress| service("p/db", "-", egress, &ceiling));
    assert!(!new.tighten(&old), "the ceiling has dropped b.org before");
}
