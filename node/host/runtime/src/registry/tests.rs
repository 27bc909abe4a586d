use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use super::*;

const INDEX: &str = r#"{"manifests":[
    {"digest":"a","platform":{"os":"linux","architecture":"arm"}},
    {"digest":"b","platform":{"os":"windows","architecture":"amd64"}},
    {"digest":"c","platform":{"os":"unknown","architecture":"unknown"}}]}"#;

/// A registry that requires a token for `ann`, and lists the tags in two pages. It sends its manifest only once.
async fn serve(listener: TcpListener) {
    let address = listener.local_addr().unwrap();
    let mut is_pulled = false;
    loop {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut asked = Vec::new();
        while !asked.ends_with(b"\r\n\r\n") {
            asked.push(stream.read_u8().await.unwrap());
        }
        let asked = String::from_utf8(asked).unwrap().to_lowercase();
        let path = asked.split(' ').nth(1).unwrap();
        let ann = format!("authorization: basic {}", BASE64.encode(b"ann:pass")).to_lowercase();
        let (status, headers, body) = match path {
            "/token?service=lab&scope=repository%3ateam%2fweb%3apull" if asked.contains(&ann) => (
                "200 OK",
                String::new(),
                r#"{"token":"t1","access_token":"t1"}"#,
            ),
            "/v2/team/web/tags/list?n=1000" if asked.contains("authorization: bearer t1") => (
                "200 OK",
                "Link: </v2/team/web/tags/list?last=1.4&n=1000>; rel=\"next\"\r\n".to_owned(),
                r#"{"name":"team/web","tags":["1.3","1.4"]}"#,
            ),
            "/v2/team/web/tags/list?last=1.4&n=1000" => {
                ("200 OK", String::new(), r#"{"tags":["1.5"]}"#)
            }
            "/v2/team/web/manifests/1" if asked.starts_with("head") => (
                "200 OK",
                format!(
                    "Docker-Content-Digest: {}\r\n",
                    resolve::digest_of(INDEX.as_bytes())
                ),
                "",
            ),
            "/v2/team/web/manifests/1" if !std::mem::replace(&mut is_pulled, true) => {
                ("200 OK", String::new(), INDEX)
            }
            "/v2/endless/tags/list?n=1000" => (
                "200 OK",
                "Link: </v2/endless/tags/list?n=1000>; rel=\"next\"\r\n".to_owned(),
                r#"{"tags":["1.0"]}"#,
            ),
            "/v2/limited/tags/list?n=1000" => ("429 Too Many Requests", String::new(), ""),
            "/v2/none/tags/list?n=1000" => {
                ("200 OK", String::new(), r#"{"name":"none","tags":null}"#)
            }
            _ => (
                "401 Unauthorized",
                format!(
                    "WWW-Authenticate: Bearer realm=\"http://{address}/token\",service=\"lab\",scope=\"repository:team/web:pull\"\r\n"
                ),
                "{}",
            ),
        };
        let length = body.len();
        let answer =
            format!("HTTP/1.1 {status}\r\n{headers}Content-Length: {length}\r\n\r\n{body}");
        stream.write_all(answer.as_bytes()).await.unwrap();
    }
}

async fn registry(login: Option<&str>) -> (Registry, JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let mut registry = Registry::at(address, "team/web");
    registry.login = login.map(|name| RegistryLogin {
        username: name.to_owned(),
        password: "pass".to_owned(),
        ..RegistryLogin::default()
    });
    (registry, tokio::spawn(serve(listener)))
}

#[tokio::test]
async fn all_tags_are_listed_with_a_token_for_the_login() {
    let (mut registry, server) = registry(Some("ann")).await;
    let tags = registry.tags().await.unwrap();
    assert_eq!(tags, ["1.3", "1.4", "1.5"]);
    registry.path = "none".to_owned();
    assert_eq!(registry.tags().await.unwrap(), Vec::<String>::new());
    registry.path = "limited".to_owned();
    let limited = registry.tags().await.unwrap_err().reason;
    assert!(limited.contains("Too Many Requests"), "{limited}");
    server.abort();
}

#[tokio::test]
async fn a_list_of_tags_that_does_not_end_is_an_error() {
    let (mut registry, server) = registry(None).await;
    registry.path = "endless".to_owned();
    let error = registry.pages_of_tags().await.unwrap_err();
    assert!(
        error.is_final && error.reason.contains("more than 500 tags"),
        "{error:?}"
    );
    server.abort();
}

#[tokio::test]
async fn who_has_no_login_gets_no_tags_of_what_is_private() {
    for login in [None, Some("eve")] {
        let (registry, server) = registry(login).await;
        let refused = registry.tags().await.unwrap_err().reason;
        assert!(refused.contains("401"), "{refused}");
        server.abort();
    }
}

#[tokio::test]
async fn a_login_is_sent_nowhere_without_tls_for_a_registry_that_has_it() {
    let (mut registry, server) = registry(Some("ann")).await;
    registry.origin = "https://lab".to_owned();
    let wanted = "Bearer realm=\"http://127.0.0.1:1/\"";
    let error = registry.authorize(wanted).await.unwrap_err().reason;
    assert!(error.contains("not secure"), "{error}");
    server.abort();
}

#[test]
fn a_challenge_has_quoted_values_with_commas() {
    let challenge = r#"Bearer realm="https://a/t",service="s",scope="repository:a/b:pull,push""#;
    assert_eq!(
        parameter(challenge, "scope"),
        Some("repository:a/b:pull,push")
    );
    assert_eq!(parameter(challenge, "Realm"), Some("https://a/t"));
    assert_eq!(parameter(challenge, "error"), None);
    assert_eq!(parameter("Basic", "realm"), None);
}

#[tokio::test]
async fn an_unchanged_tag_is_resolved_without_a_pull() {
    let (registry, server) = registry(None).await;
    let known = Manifests::default();
    for _ in 0..2 {
        let found = registry.resolve("1", &known).await.unwrap();
        assert_eq!(
            format!("{:?}", found.archs),
            r#"{"arm": {"a"}, "arm64": {"a"}}"#
        );
    }
    for bad in ["../../x", "1?x", "1#"] {
        let error = registry.resolve(bad, &known).await.unwrap_err();
        assert_eq!(error.reason, "invalid reference format");
    }
    assert!(registry.resolve("2", &known).await.unwrap_err().is_final);
    server.abort();
}
