//! Routes that another proxy protected stay protected.

use super::*;

#[test]
fn a_route_never_loses_what_keeps_people_out() {
    for (middleware, kind) in [
        ("authelia@file", "forwardauth.address: http://sso/verify"),
        ("sso", "forwardauth.address: /verify"),
        ("sso", "digestauth.users: ada"),
        ("sso", "plugin.bouncer.enabled: true"),
    ] {
        let (routes, warnings) = routes(&format!(
            "    labels:
      traefik.http.routers.web.rule: Host(`a.org`)
      traefik.http.routers.web.middlewares: {middleware}
      traefik.http.middlewares.sso.{kind}
"
        ));
        assert_eq!(routes, [], "{kind}");
        assert!(
            warnings[0].contains("its route was left out"),
            "{warnings:?}"
        );
    }
}

/// A route that other proxies keep off the internet must not be exposed by the HTTP proxy.
// docs/operate/security.md: private sites made public
#[test]
fn private_routes_do_not_become_public() {
    for (label, reason) in [
        ("entrypoints: internal", "its entry point 'internal'"),
        (
            "entrypoints: vpn-https,lan",
            "its entry point 'vpn-https, lan'",
        ),
        ("tls.options: mtls@file", "its TLS options 'mtls@file'"),
        ("passport: needed", "its option 'passport'"),
    ] {
        let (routes, warnings) = routes(&format!(
            "    environment: {{VIRTUAL_HOST: a.org}}
    labels:
      traefik.http.routers.web.rule: Host(`a.org`)
      traefik.http.routers.web.{label}
"
        ));
        assert_eq!(routes, [], "{label}");
        assert!(warnings[0].contains(reason), "{warnings:?}");
        assert!(warnings[0].contains("was left out"), "{warnings:?}");
    }
    for (word, notes) in [("False", 0), ("0", 0), ("no", 1)] {
        let (routes, warnings) = routes(&format!(
            "    labels: {{traefik.enable: '{word}', traefik.http.routers.web.rule: Host(`a.org`)}}\n"
        ));
        assert_eq!((routes, warnings.len()), (Vec::new(), notes), "{word}");
    }
    let (both, _) = routes(
        "    labels:
      traefik.http.routers.web.rule: Host(`a.org`)
      traefik.http.routers.web.entrypoints: websecure,internal
      traefik.http.routers.web.tls.options: default
",
    );
    assert_eq!(both.len(), 1);
}

#[test]
fn a_router_is_for_https_only_unless_traefik_would_serve_plain_http() {
    for (label, expected) in [
        ("entrypoints: websecure", true),
        ("tls.certresolver: le", true),
        ("entrypoints: 'web,websecure'", false),
        ("entrypoints: web", false),
    ] {
        let router = "traefik.http.routers.web";
        let (routes, _) = routes(&format!(
            "    labels: {{{router}.rule: Host(`a.org`), {router}.{label}}}\n"
        ));
        assert_eq!(routes[0].needs_tls(), expected, "{label}");
    }
}

#[test]
fn a_protected_path_stays_closed_beside_an_open_site() {
    let (routes, _) = routes(
        "    labels:
      traefik.http.routers.web.rule: Host(`a.org`)
      traefik.http.routers.admin.rule: Host(`a.org`) && PathPrefix(`/admin`)
      traefik.http.routers.admin.middlewares: login
      traefik.http.middlewares.login.digestauth.users: ada
",
    );
    let networks = Vec::new();
    let no_client = [HttpStep::AllowClients { networks }];
    let shown = routes.iter().map(|r| (r.path.as_str(), r.steps.as_slice()));
    let shown: Vec<_> = shown.collect();
    assert_eq!(shown, [("/admin", &no_client[..]), ("", &[])]);
}

#[test]
fn nginx_proxys_internal_network_is_a_list_of_addresses() {
    let of = |access: &str| {
        routes(&format!(
            "    environment: {{VIRTUAL_HOST: a.org, NETWORK_ACCESS: {access}}}\n"
        ))
    };
    let (internal, _) = of("internal");
    let [HttpStep::AllowClients { networks }] = internal[0].steps.as_slice() else {
        panic!("{internal:?}");
    };
    let lets_in = |ip: [u8; 4]| networks.iter().any(|network| network.contains(ip.into()));
    assert!(lets_in([192, 168, 1, 2]) && lets_in([172, 31, 0, 1]) && !lets_in([192, 0, 2, 1]));
    assert!(of("external").0[0].steps.is_empty());
    let (unknown, warnings) = of("vpn");
    assert_eq!(unknown, []);
    assert!(
        warnings[0].contains("NETWORK_ACCESS is 'vpn'"),
        "{warnings:?}"
    );
}

// docs/operate/security.md: private sites made public
#[test]
fn a_site_that_needs_client_certificates_is_left_out() {
    let of = |label: &str| {
        routes(&format!(
            "    environment: {{VIRTUAL_HOST: a.org}}\n    labels: ['com.github.nginx-proxy.nginx-proxy.{label}']\n"
        ))
    };
    for label in [
        "ssl_verify_client=on",
        "ssl_verify_client=optional",
        "unheard-of=1",
    ] {
        let (routes, warnings) = of(label);
        assert_eq!(routes, [], "{label}");
        assert!(warnings[0].contains("may restrict access"), "{warnings:?}");
    }
    for label in ["ssl_verify_client=off", "keepalive=auto"] {
        assert_eq!(of(label).0.len(), 1, "{label}");
    }
}

/// One service's catch-all route goes last, and a path route for a wildcard host is copied to each matching host.
#[test]
fn expressions_keep_people_out_as_for_traefik() {
    for (rule, open, expected) in [
        // The host, the path, the number of conditions, and whether the route is protected or closed.
        (
            r"HostRegexp(`^admin-[0-9]+\.a\.org$$`)",
            "HostRegexp(`{any}.a.org`)",
            "*.a.org 0 open, *.a.org 1 login",
        ),
        (
            "Host(`a.org`) && PathRegexp(`^/adm`)",
            "Host(`a.org`)",
            "a.org 0 open, a.org 1 login",
        ),
        (
            "Host(`a.org`) && PathPrefix(`/{id:[0-9]+}/adm`)",
            "Host(`a.org`)",
            "a.org 0 open, a.org 1 login",
        ),
        (
            "HostRegexp(`^admin-.+`)",
            "Host(`admin-1.b.org`)",
            "admin-1.b.org 0 open, admin-1.b.org 1 closed",
        ),
        (
            "HostRegexp(`^admin-.+`)",
            "Host(`shop.b.org`)",
            "shop.b.org 0 open",
        ),
        (
            "Host(`a.org`) && HeaderRegexp(`X-A`, `b`)",
            "Host(`a.org`)",
            "",
        ),
    ] {
        let (routes, warnings) = routes(&format!(
            "    labels:
      traefik.http.routers.web.rule: '{open}'
      traefik.http.routers.zone.rule: '{rule}'
      traefik.http.routers.zone.middlewares: login
      traefik.http.middlewares.login.basicauth.users: 'ada:$$apr1$$H6uskkkW$$IgXLP6ewTrSuBkTrqE8wj/'
"
        ));
        let shown = routes.iter().map(|route| {
            let what = match route.steps.as_slice() {
                [] => "open",
                [HttpStep::BasicAuth { .. }] => "login",
                _ => "closed",
            };
            format!("{} {} {what}", route.host, route.when.len())
        });
        let mut shown: Vec<String> = shown.collect();
        shown.sort();
        assert_eq!(shown.join(", "), expected, "{rule}");
        let is_named = warnings
            .iter()
            .any(|text| text.contains("its route was left out"));
        assert_eq!(is_named, !expected.contains("login"), "{warnings:?}");
    }
}

#[test]
fn a_password_that_cannot_be_checked_opens_nothing() {
    let (routes, warnings) = routes(
        "    labels:
      traefik.http.routers.web.rule: Host(`a.org`)
      traefik.http.routers.admin.rule: Host(`a.org`) && PathPrefix(`/admin`)
      traefik.http.routers.admin.middlewares: login
      traefik.http.middlewares.login.basicauth.users: 'ada:$$2y$$31$$bvIG6Nmid91Mu9RcmmWZfO'
",
    );
    let admin = routes.iter().find(|route| route.path == "/admin").unwrap();
    let networks = Vec::new();
    assert_eq!(admin.steps, [HttpStep::AllowClients { networks }]);
    assert!(warnings[0].contains("a cost of at most 14"), "{warnings:?}");
}
