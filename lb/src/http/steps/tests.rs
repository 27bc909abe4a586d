use crate::Publisher;

use super::super::tests::Certificates;
use super::*;

async fn after(steps: &[HttpStep], uri: &str) -> Result<Request<()>, Box<Response<Answer>>> {
    let mut request = Request::new(());
    *request.uri_mut() = uri.parse().unwrap();
    asked(steps, request).await
}

async fn asked(
    steps: &[HttpStep],
    mut request: Request<()>,
) -> Result<Request<()>, Box<Response<Answer>>> {
    let publisher = Publisher::new([127, 0, 0, 1].into(), |_event| {});
    let proxy = HttpProxy::new(&publisher, Arc::new(Certificates::default()), Vec::new());
    let incoming = ClientRequest {
        arrival: &Arrival {
            from: ([10, 0, 0, 1], 5000).into(),
            to: ([10, 0, 0, 2], 80).into(),
            secure: false,
        },
        host: "a.org",
        written: &HeaderValue::from_static("a.org"),
        service: &"shop/web".parse().unwrap(),
    };
    let (steps, mut taken) = (Steps::new(steps), StepResults::default());
    match steps.take(&proxy, &mut request, incoming, &mut taken).await {
        Ok(()) => Ok(request),
        Err(answer) => Err(Box::new(steps.finish(taken, *answer))),
    }
}

fn strip(prefix: &str) -> HttpStep {
    HttpStep::StripPrefix {
        prefixes: vec![prefix.to_owned()],
    }
}

#[tokio::test]
async fn paths_are_changed_and_queries_stay() {
    let add = HttpStep::AddPrefix {
        prefix: "/v2/".to_owned(),
    };
    let replace = HttpStep::ReplacePath {
        regex: "^/(a)/(b)".to_owned(),
        replacement: "/${2}/${1}".to_owned(),
    };
    for (steps, uri, expected) in [
        (vec![strip("/api")], "/api/x?a=/api", "/x?a=/api"),
        (vec![strip("/api")], "/api", "/"),
        (vec![strip("/api")], "/api//x", "//x"),
        (vec![strip("/api/")], "/api/x", "/x"),
        (vec![strip("/api")], "/other", "/other"),
        (vec![strip("/api"), add], "/api/x", "/v2/x"),
        (vec![replace], "/a/b?c", "/b/a?c"),
    ] {
        let request = after(&steps, uri).await.unwrap();
        assert_eq!(request.uri(), expected, "{uri}");
    }
}

#[tokio::test]
async fn a_refused_client_gets_an_answer() {
    let status = |answer: Result<_, Box<Response<Answer>>>| answer.unwrap_err().status();
    let networks = vec!["10.1.0.0/16".parse().unwrap()];
    let allowed = [HttpStep::AllowClients { networks }];
    assert_eq!(status(after(&allowed, "/").await), StatusCode::FORBIDDEN);
    let locked = [HttpStep::BasicAuth {
        users: Vec::new(),
        realm: Some("shop".to_owned()),
        remove_header: false,
    }];
    let answer = after(&locked, "/").await.unwrap_err();
    assert_eq!(answer.headers()[WWW_AUTHENTICATE], "Basic realm=\"shop\"");
    assert_eq!(
        status(after(&[HttpStep::Unknown], "/").await),
        StatusCode::SERVICE_UNAVAILABLE
    );
    // The auth service must exist for a request to pass.
    let guarded = [HttpStep::ForwardAuth {
        address: "http://nobody:80/".to_owned(),
        request_headers: Vec::new(),
        response_headers: Vec::new(),
        response_headers_regex: None,
    }];
    assert_eq!(status(after(&guarded, "/").await), StatusCode::BAD_GATEWAY);
    let moved = [HttpStep::Redirect {
        regex: "^http://a.org/(.*)".to_owned(),
        replacement: "https://www.a.org/${1}".to_owned(),
        permanent: true,
    }];
    let answer = after(&moved, "/x?y=1").await.unwrap_err();
    assert_eq!(answer.status(), StatusCode::PERMANENT_REDIRECT);
    assert_eq!(answer.headers()[LOCATION], "https://www.a.org/x?y=1");
}

#[tokio::test]
async fn headers_carry_text_beyond_ascii() {
    let text = |headers: &HeaderMap, name: &str| headers[name].as_bytes().to_vec();
    let labelled = [HttpStep::Headers {
        request: [("x-site".to_owned(), "Zürich".to_owned())].into(),
        response: [].into(),
    }];
    let request = after(&labelled, "/").await.unwrap();
    assert_eq!(text(request.headers(), "x-site"), "Zürich".as_bytes());
    let locked = [HttpStep::BasicAuth {
        users: Vec::new(),
        realm: Some("Büro".to_owned()),
        remove_header: false,
    }];
    let answer = after(&locked, "/").await.unwrap_err();
    assert_eq!(
        text(answer.headers(), "www-authenticate"),
        "Basic realm=\"Büro\"".as_bytes()
    );
    let moved = [HttpStep::Redirect {
        regex: "^http://a.org/(.*)".to_owned(),
        replacement: "https://a.org/${1}".to_owned(),
        permanent: true,
    }];
    let answer = after(&moved, "/x?é").await.unwrap_err();
    assert_eq!(
        text(answer.headers(), "location"),
        "https://a.org/x?é".as_bytes()
    );
}

#[tokio::test]
async fn browsers_learn_which_sites_may_ask() {
    let cors = [HttpStep::Cors {
        origins: vec!["https://b.org".to_owned()],
        origins_regex: vec![r"^https://.*\.c\.org$".to_owned()],
        preflight: [("Access-Control-Allow-Methods".to_owned(), "GET".to_owned())].into(),
        response: BTreeMap::new(),
    }];
    let from = |origin: &'static str| {
        let request = Request::options("/").header(ORIGIN, origin);
        let request = request.header("access-control-request-method", "GET");
        request.body(()).unwrap()
    };
    for (origin, allowed) in [
        ("https://b.org", true),
        ("https://x.c.org", true),
        ("https://d.org", false),
    ] {
        let answer = asked(&cors, from(origin)).await.unwrap_err();
        assert_eq!(answer.status(), StatusCode::NO_CONTENT);
        assert_eq!(answer.headers()["access-control-allow-methods"], "GET");
        let allows = answer.headers().get("access-control-allow-origin");
        assert_eq!(
            allows.is_some_and(|allows| allows == origin),
            allowed,
            "{origin}"
        );
    }
    assert!(after(&cors, "/").await.is_ok(), "a usual request");
}

#[tokio::test]
async fn long_bodies_are_refused_before_they_come() {
    let limit = [HttpStep::MaxBody { bytes: 10 }];
    let of = |length: &'static str| {
        let request = Request::post("/").header(CONTENT_LENGTH, length);
        request.body(()).unwrap()
    };
    assert!(asked(&limit, of("10")).await.is_ok());
    let refused = asked(&limit, of("11")).await.unwrap_err();
    assert_eq!(refused.status(), StatusCode::PAYLOAD_TOO_LARGE);
}
