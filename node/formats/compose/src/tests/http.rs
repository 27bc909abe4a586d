//! Settings for the HTTP proxy, and for other proxies.

mod protection;

use dunlin_state::model::{HttpCondition, HttpProtocol, HttpRoute, HttpStep, ServiceSpec};

use super::super::http::{borrow_middlewares, lacks_middlewares};
use super::{bad, good};

fn routes(service: &str) -> (Vec<HttpRoute>, Vec<String>) {
    let text = format!("services:\n  web:\n    image: nginx\n{service}");
    let project = good(&text);
    let warnings = project.warnings.iter().map(|w| w.text.clone()).collect();
    (project.services[0].spec.traffic.http.clone(), warnings)
}

fn at(host: &str) -> HttpRoute {
    HttpRoute {
        host: host.to_owned(),
        ..HttpRoute::default()
    }
}

#[test]
fn a_route_is_a_host_and_more_where_needed() {
    let (short, _) = routes("    x-dunlin: {http: App.example.org}\n");
    assert_eq!(short, [at("app.example.org")]);
    let (sent, _) = routes("    x-dunlin: {http: [Bücher.example, '*.größe.example']}\n");
    assert_eq!(
        sent,
        [at("xn--bcher-kva.example"), at("*.xn--gre-6ka8i.example")]
    );
    let (list, _) = routes("    x-dunlin: {http: ['a.org:3000/api', '*.b.org/']}\n");
    let api = HttpRoute {
        path: "/api".to_owned(),
        port: Some(3000),
        ..at("a.org")
    };
    assert_eq!(list, [api, at("*.b.org")]);
    let (long, _) = routes(
        "    x-dunlin:
      http:
        - host: a.org
          path: /api
          strip_path: true
          users: ['ada:$$apr1$$H6uskkkW$$IgXLP6ewTrSuBkTrqE8wj/']
          certificate: tls-a
          plain: true
",
    );
    let expected = HttpRoute {
        path: "/api".to_owned(),
        certificate: "secret/tls-a".to_owned(),
        plain: true,
        steps: vec![
            HttpStep::BasicAuth {
                users: vec!["ada:$apr1$H6uskkkW$IgXLP6ewTrSuBkTrqE8wj/".to_owned()],
                realm: None,
                remove_header: false,
            },
            HttpStep::StripPrefix {
                prefixes: vec!["/api".to_owned()],
            },
        ],
        ..at("a.org")
    };
    assert_eq!(long, [expected]);
}

#[test]
fn a_port_that_a_route_names_needs_no_other_word() {
    let text = "services: {web: {image: x, ports: ['80'], x-dunlin: {http: 'a.org:3000'}}}";
    let project = good(text);
    let ports = project.services[0].spec.ports.iter();
    let ports: Vec<_> = ports.map(|port| (port.target, port.published)).collect();
    assert_eq!(ports, [(80, None), (3000, None)]);
}

#[test]
fn reports_what_is_no_host() {
    for (word, expected) in [
        ("https://a.org", "without 'http://'"),
        ("a..org", "is not a host name"),
        ("a.org:http", "is not a port"),
        ("{host: a.org, users: ['ada:secret']}", "htpasswd"),
        ("{host: a.org, path: api}", "does not begin with '/'"),
        (
            "{host: a.org, users: ['ada:$$2y$$31$$bvIG6Nmid91Mu9RcmmWZfO']}",
            "a cost of at most 14",
        ),
        ("{hots: a.org}", "did you mean 'host'"),
    ] {
        let text = format!("services: {{web: {{image: x, x-dunlin: {{http: {word}}}}}}}");
        let fault = bad(&text);
        assert!(fault.contains(expected), "{word}: {fault}");
    }
}

#[test]
fn labels_of_traefik_mean_what_they_meant() {
    let (routes, warnings) = routes(
        "    labels:
      - traefik.enable=true
      - traefik.http.routers.web.rule=Host(`a.org`) && (PathPrefix(`/api`) || Method(`post`))
      - traefik.http.routers.web.entrypoints=websecure
      - traefik.http.routers.web.tls.certresolver=le
      - traefik.http.routers.web.middlewares=strip,secure@docker
      - traefik.http.routers.web-http.rule=Host(`a.org`)
      - traefik.http.routers.web-http.entrypoints=web
      - traefik.http.routers.web-http.middlewares=to-https
      - traefik.http.services.web.loadBalancer.server.port=3000
      - traefik.http.middlewares.to-https.redirectscheme.scheme=https
      - traefik.http.middlewares.strip.stripprefix.prefixes=/api
      - traefik.http.middlewares.secure.headers.frameDeny=true
",
    );
    assert_eq!(warnings, Vec::<String>::new());
    assert_eq!(routes.len(), 2, "{routes:?}");
    let api = &routes[0];
    assert_eq!((api.host.as_str(), api.path.as_str()), ("a.org", "/api"));
    assert_eq!((api.port, api.plain, api.yields), (Some(3000), false, true));
    assert_eq!(api.steps.len(), 2);
    let post = HttpCondition::Method {
        value: "POST".to_owned(),
        not: false,
    };
    assert_eq!(routes[1].when, [post]);
}

#[test]
fn routes_of_a_file_have_traefiks_order() {
    let project = good(
        "services:
  web:
    image: web
    labels:
      traefik.http.routers.web.rule: Host(`shop.a.org`)
      traefik.http.routers.web.priority: 1
  api:
    image: api
    labels: {traefik.http.routers.api.rule: 'Host(`shop.a.org`) && PathPrefix(`/api`)'}
  login:
    image: login
    labels:
      traefik.http.routers.login.rule: 'HostRegexp(`{any:[a-z0-9]+}.a.org`) && PathPrefix(`/login/`)'
",
    );
    let services = project.services.iter();
    let all = services.map(|service| {
        let routes = service.spec.traffic.http.iter();
        let shown = routes.map(|r| format!("{}{} {:?}", r.host, r.path, r.priority));
        shown.collect::<Vec<_>>().join(", ")
    });
    let mut all: Vec<String> = all.collect();
    all.sort();
    let expected = [
        "*.a.org/login/ None, shop.a.org/login/ None",
        "shop.a.org None",
        "shop.a.org/api None",
    ];
    assert_eq!(all, expected);
}

#[test]
fn expressions_for_some_names_are_not_for_all() {
    let of = |expression: &str, more: &str| {
        let label = format!("traefik.http.routers.web.rule: 'HostRegexp(`{expression}`)'");
        let (routes, warnings) = routes(&format!("    labels:\n      {label}\n{more}"));
        let hosts: Vec<String> = routes.into_iter().map(|route| route.host).collect();
        (hosts.join(" "), warnings.len())
    };
    assert_eq!(
        of(r"^(www\.)?a\.org$$", ""),
        ("a.org www.a.org".to_owned(), 0)
    );
    assert_eq!(of("{host:.+}", ""), (String::new(), 0));
    assert_eq!(of(r"^api-[0-9]+\.a\.org$$", ""), ("*.a.org".to_owned(), 0));
    assert_eq!(of("^api-.+", ""), (String::new(), 1));
    // Every name that has a certificate is redirected to HTTPS anyway.
    let more = "      traefik.http.routers.web.middlewares: tls
      traefik.http.middlewares.tls.redirectscheme.scheme: https\n";
    assert_eq!(of("{host:.+}", more), (String::new(), 0));
}

/// Requests that an expression protects must not reach the open site next to it.
// docs/operate/security.md: private sites made public
#[test]
fn a_redirect_to_https_leads_to_no_service() {
    let (routes, _) = routes(
        "    labels:
      traefik.http.routers.a.rule: HostRegexp(`{any}.a.org`)
      traefik.http.routers.a.entrypoints: web
      traefik.http.routers.a.middlewares: tls
      traefik.http.routers.b.rule: Host(`x.a.org`)
      traefik.http.routers.b.entrypoints: websecure
      traefik.http.middlewares.tls.redirectscheme.scheme: https
",
    );
    let hosts: Vec<&str> = routes.iter().map(|route| route.host.as_str()).collect();
    assert_eq!(hosts, ["x.a.org"]);
}

#[test]
fn other_projects_define_middlewares_too() {
    let mut project = good(
        "services:
  web:
    image: nginx
    labels:
      traefik.http.routers.web.rule: Host(`a.org`)
      traefik.http.routers.web.middlewares: sso@docker
",
    );
    assert!(lacks_middlewares(&project) && project.services[0].spec.traffic.http.is_empty());
    let guard = |namespace: &str| {
        let mut spec = ServiceSpec::default();
        let label = "traefik.http.middlewares.sso.forwardauth.address".to_owned();
        spec.labels
            .insert(label, "http://authelia:9091/verify".to_owned());
        (format!("{namespace}/authelia").parse().unwrap(), spec)
    };
    // Two namespaces define the middleware, so it is ambiguous.
    let none = borrow_middlewares(&mut project.clone(), &[guard("auth"), guard("evil")]);
    assert!(none.is_empty());
    let owners = borrow_middlewares(&mut project, &[guard("auth")]);
    assert_eq!(owners["sso"].to_string(), "auth/authelia");
    assert!(!lacks_middlewares(&project));
    assert_eq!(project.warnings, []);
    let route = &project.services[0].spec.traffic.http[0];
    let HttpStep::ForwardAuth { address, .. } = &route.steps[0] else {
        panic!("{route:?}");
    };
    assert_eq!(address, "http://authelia.auth:9091/verify");
}

/// Typical Traefik labels for an application behind Authelia.
const GUARDED: &str = "services:
  web:
    image: nginx
    labels:
      - traefik.http.routers.web.rule=Host(`a.org`)
      - traefik.http.routers.web.middlewares=sso@docker,slow,few,small,gz,cors,oops,again
      - traefik.http.services.web.loadbalancer.server.port=8443
      - traefik.http.services.web.loadbalancer.server.scheme=https
      - traefik.http.services.web.loadbalancer.sticky.cookie=true
      - traefik.http.services.web.loadbalancer.sticky.cookie.name=shop
      - traefik.http.services.web.loadbalancer.sticky.cookie.secure=true
      - traefik.http.middlewares.slow.ratelimit.average=100
      - traefik.http.middlewares.slow.ratelimit.period=1m
      - traefik.http.middlewares.slow.ratelimit.burst=50
      - traefik.http.middlewares.few.inflightreq.amount=10
      - traefik.http.middlewares.small.buffering.maxRequestBodyBytes=2000000
      - traefik.http.middlewares.small.buffering.memRequestBodyBytes=1000
      - traefik.http.middlewares.gz.compress=true
      - traefik.http.middlewares.cors.headers.accessControlAllowOriginList=*
      - traefik.http.middlewares.cors.headers.accessControlAllowMethods=GET,PUT
      - traefik.http.middlewares.oops.errors.status=500-599
      - traefik.http.middlewares.oops.errors.service=pages
      - traefik.http.middlewares.oops.errors.query=/{status}.html
      - traefik.http.middlewares.again.retry.attempts=4
  authelia:
    image: authelia/authelia
    labels:
      - traefik.http.middlewares.sso.forwardauth.address=http://authelia:9091/api/verify?rd=https://login.a.org
      - traefik.http.middlewares.sso.forwardauth.trustForwardHeader=true
      - traefik.http.middlewares.sso.forwardauth.authResponseHeaders=Remote-User,Remote-Groups
  errors:
    image: tarampampam/error-pages
    labels:
      - traefik.http.services.pages.loadbalancer.server.port=8080
";

#[test]
fn middlewares_have_their_steps() {
    let project = good(GUARDED);
    let warnings: Vec<&str> = project.warnings.iter().map(|w| w.text.as_str()).collect();
    assert_eq!(warnings, Vec::<&str>::new());
    let route = &project.services[0].spec.traffic.http[0];
    assert_eq!((route.port, route.compress), (Some(8443), true));
    assert_eq!(route.sticky, "shop; Secure");
    let expected = [
        HttpStep::Secure,
        HttpStep::ForwardAuth {
            address: "http://authelia:9091/api/verify?rd=https://login.a.org".to_owned(),
            request_headers: Vec::new(),
            response_headers: vec!["Remote-User".to_owned(), "Remote-Groups".to_owned()],
            response_headers_regex: None,
        },
        HttpStep::RateLimit {
            average: 100,
            period_ms: 60_000,
            burst: 50,
        },
        HttpStep::InFlight {
            amount: 10,
            by_client: false,
        },
        HttpStep::MaxBody { bytes: 2_000_000 },
        HttpStep::Cors {
            origins: vec!["*".to_owned()],
            origins_regex: Vec::new(),
            preflight: [(
                "access-control-allow-methods".to_owned(),
                "GET, PUT".to_owned(),
            )]
            .into(),
            response: Default::default(),
        },
        HttpStep::ErrorPage {
            statuses: vec!["500-599".to_owned()],
            address: "http://errors:8080/{status}.html".to_owned(),
        },
    ];
    assert_eq!(route.steps, expected);
}

#[test]
fn a_route_says_how_its_service_is_asked() {
    let (routes, _) = routes(
        "    x-dunlin:
      http:
        host: a.org
        auth: http://authelia:9091/verify
        auth_headers: [Remote-User]
        scheme: https
        max_body: 50m
        compress: true
        sticky: true
",
    );
    let auth = HttpStep::ForwardAuth {
        address: "http://authelia:9091/verify".to_owned(),
        request_headers: Vec::new(),
        response_headers: vec!["Remote-User".to_owned()],
        response_headers_regex: None,
    };
    let expected = HttpRoute {
        steps: vec![
            auth,
            HttpStep::Secure,
            HttpStep::MaxBody { bytes: 50 << 20 },
        ],
        compress: true,
        sticky: "lb; HttpOnly; SameSite=Lax".to_owned(),
        ..at("a.org")
    };
    assert_eq!(routes, [expected]);
    let faults = bad(
        "services:\n  web:\n    image: nginx\n    x-dunlin: {http: {host: a.org, auth: authelia}}\n",
    );
    assert!(faults.contains("not a service address"), "{faults}");
}

#[test]
fn a_route_gets_the_protocol_that_its_file_states() {
    let two = Some(HttpProtocol::Http2);
    let router = "traefik.http.routers.web.rule: 'Host(`a.org`)'";
    let scheme = "traefik.http.services.web.loadbalancer.server.scheme";
    let port = |name: &str| format!("ports: [{{target: 80, app_protocol: {name}}}, '81']");
    let own = |more: &str| format!("x-dunlin: {{http: {{host: a.org, {more}}}}}");
    for (lines, protocol, is_secure) in [
        (vec![own("protocol: http2")], two, false),
        (vec![own("protocol: http2, scheme: https")], two, true),
        (
            vec![format!("labels: {{{router}, {scheme}: h2c}}")],
            two,
            false,
        ),
        (
            vec![format!("labels: {{{router}, {scheme}: http}}")],
            None,
            false,
        ),
        (
            vec![format!("labels: {{{router}}}"), port("h2c")],
            two,
            false,
        ),
        (vec![own(""), port("grpc")], two, false),
        (vec![own(""), port("https")], None, true),
        (vec![own(""), port("http")], None, false),
        (vec![own("port: 81"), port("h2c")], None, false),
        (
            vec![own("protocol: http1"), port("h2c")],
            Some(HttpProtocol::Http1),
            false,
        ),
    ] {
        let (routes, _) = routes(&format!("    {}\n", lines.join("\n    ")));
        assert_eq!(routes[0].protocol, protocol, "{lines:?}");
        assert_eq!(
            routes[0].steps == [HttpStep::Secure],
            is_secure,
            "{lines:?}"
        );
    }
}

#[test]
fn what_has_no_meaning_here_is_named() {
    let (routes, warnings) = routes(
        "    labels:
      traefik.http.routers.web.rule: Host(`a.org`)
      traefik.http.routers.web.middlewares: call
      traefik.http.middlewares.call.grpcweb.alloworigins: '*'
      traefik.http.routers.odd.rule: HostRegexp(`[ab]+`)
      traefik.http.routers.wild.rule: HostRegexp(`^.+\\.b\\.org$$`)
",
    );
    let hosts: Vec<&str> = routes.iter().map(|route| route.host.as_str()).collect();
    assert_eq!(hosts, ["a.org", "*.b.org"]);
    assert!(routes[0].plain, "HTTPS was not requested");
    let all = warnings.join("\n");
    assert!(all.contains("'call' (grpcweb) was ignored"), "{all}");
    assert!(all.contains("the names of HostRegexp([ab]+)"), "{all}");
}

#[test]
fn variables_of_nginx_proxy_are_honoured() {
    let (routes, _) = routes(
        "    environment: {VIRTUAL_HOST: 'a.org, www.a.org', VIRTUAL_PORT: 3000, VIRTUAL_PATH: /app}\n",
    );
    let hosts: Vec<&str> = routes.iter().map(|route| route.host.as_str()).collect();
    assert_eq!(hosts, ["a.org", "www.a.org"]);
    assert_eq!(
        (routes[0].port, routes[0].path.as_str()),
        (Some(3000), "/app")
    );
}

#[test]
fn of_several_ports_each_proxy_takes_its_own() {
    const NGINX: &str = "    environment: {VIRTUAL_HOST: a.org}\n";
    const TRAEFIK: &str = "    labels: {traefik.http.routers.a.rule: 'Host(`a.org`)'}\n";
    for (words, ports, expected) in [
        (NGINX, "['8443:443', '8080:80']", Some(80)),
        (NGINX, "['9000:9000', '9001:9001/udp']", None),
        (TRAEFIK, "['8443:443', '8081:81']", Some(81)),
        (TRAEFIK, "['8443:443']", None),
    ] {
        let (routes, _) = routes(&format!("{words}    ports: {ports}\n"));
        assert_eq!(routes[0].port, expected, "{words}{ports}");
    }
}
