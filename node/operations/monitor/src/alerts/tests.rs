use dunlin_core::alerts::{Alert, Message};
use dunlin_state::model::ItemKey;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::*;

/// A last log line with characters that need escaping.
const NASTY: &str = "<!channel> *x* `y` \"q\" \\ \r\nBcc: x@y.z\r\n.\r\nQUIT";

fn letter(texts: &[&str]) -> Letter {
    let alert = |text: &&str| Alert {
        id: "1".to_owned(),
        name: "crash-loop/web".to_owned(),
        text: (*text).to_owned(),
        solved: false,
    };
    let message = Message {
        id: 7,
        receiver: ItemKey::new(Receiver::EVERYTHING, "alert.ops").unwrap(),
        alerts: texts.iter().map(alert).collect(),
    };
    Letter::new("c", &message, 1_709_208_000_000)
}

fn address(text: &str) -> AlertAddress {
    text.parse().unwrap()
}

#[test]
fn a_solved_alert_leaves_its_advice_out() {
    for label in ["next", "next for shop"] {
        let text = format!("node n3 does not answer; {label}: look at its host");
        assert_eq!(formats::headline(&text), "node n3 does not answer");
    }
}

#[test]
fn text_of_users_stays_text_in_every_service() {
    let letter = letter(&[NASTY]);
    let body = |url: &str| formats::body(&address(url), &letter);
    let slack = body("https://hooks.slack.com/services/x");
    assert!(
        slack["text"].as_str().unwrap().contains("&lt;!channel&gt;"),
        "{slack}"
    );
    assert_eq!(slack["mrkdwn"], false);
    let discord = body("https://discord.com/api/webhooks/1/x");
    assert!(
        discord["content"]
            .as_str()
            .unwrap()
            .contains("\\*x\\* \\`y\\`"),
        "{discord}"
    );
    assert_eq!(discord["allowed_mentions"]["parse"], serde_json::json!([]));
    let telegram = body("https://api.telegram.org/bot1:x/sendMessage?chat_id=-5");
    assert_eq!(telegram["chat_id"], "-5");
    assert_eq!(telegram.get("parse_mode"), None);
    let ntfy = body("https://ntfy.sh/mine");
    assert_eq!(ntfy["topic"], "mine");
    assert!(!ntfy["title"].as_str().unwrap().contains('\n'), "{ntfy}");
    assert_eq!(formats::path(&address("https://ntfy.sh/mine")), "/");
    assert_eq!(formats::path(&address("ntfy://a.b/push/mine")), "/push");
}

#[test]
fn a_long_message_names_the_first_and_counts_the_rest() {
    let many = Vec::from_iter((0..50).map(|n| format!("web{n} is down")));
    let many = Vec::from_iter(many.iter().map(String::as_str));
    let text = letter(&many).text();
    assert!(text.starts_with("Dunlin: 50 problems\n- web"), "{text}");
    assert!(text.ends_with("and 30 more"), "{text}");
    let long = "ü".repeat(5_000);
    assert!(letter(&[&long]).text().chars().count() < 2_000);
}

#[test]
fn a_phone_shows_what_has_happened_at_a_glance() {
    let ntfy = |text: &str| {
        let body = formats::body(&address("https://ntfy.sh/mine"), &letter(&[text]));
        (body["title"].clone(), body["message"].clone())
    };
    let crash =
        "shop/web crashes again and again on node n2: exit code 3; its log ends with: no disk";
    let title = "Dunlin: shop/web crashes again and again on node n2";
    assert_eq!(ntfy(crash), (title.into(), crash.into()));
    let short = "shop/web: 1 of 2 replicas are ready";
    assert_eq!(ntfy(short).0, format!("Dunlin: {short}"));
}

/// Answers one request with this status. Returns its head and body.
async fn serve(listener: TcpListener, status: &'static str) -> (String, Value) {
    let (stream, _) = listener.accept().await.unwrap();
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    let mut length = 0;
    loop {
        let mut line = String::new();
        stream.read_line(&mut line).await.unwrap();
        if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().unwrap();
        }
        if line == "\r\n" {
            break;
        }
        head.push_str(&line);
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await.unwrap();
    let answer = format!("HTTP/1.1 {status}\r\ncontent-length: 4\r\n\r\nnope");
    stream.write_all(answer.as_bytes()).await.unwrap();
    (head, serde_json::from_slice(&body).unwrap())
}

#[tokio::test]
async fn a_webhook_gets_json_and_its_refusal_differs_from_a_transient_fault() {
    for (status, permanent) in [
        ("200 OK", None),
        ("404 Not Found", Some(true)),
        ("503 Busy", Some(false)),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let address = address(&format!("http://me:pw@127.0.0.1:{port}/hook?x=1"));
        let letter = letter(&[NASTY]);
        let (sent, (head, body)) = tokio::join!(
            send(&Reach::Anywhere, &address, &letter),
            serve(listener, status)
        );
        assert_eq!(
            sent.as_ref().err().map(|error| error.permanent),
            permanent,
            "{sent:?}"
        );
        assert!(head.starts_with("POST /hook?x=1 HTTP/1.1\r\n"), "{head}");
        assert!(head.contains("Basic bWU6cHc="), "{head}");
        assert_eq!(body["alerts"][0]["text"], NASTY);
        assert_eq!(body["status"], "firing");
    }
}

#[test]
fn the_parameters_of_an_address_reach_its_service() {
    assert_eq!(
        formats::path(&address("ntfy://a.b/mine?auth=x")),
        "/?auth=x"
    );
    let url = "telegram://a.b/bot1:x/sendMessage?chat_id=-5&message_thread_id=7&parse_mode=HTML";
    let body = formats::body(&address(url), &letter(&["x"]));
    assert_eq!(body["message_thread_id"], 7);
    assert_eq!(body.get("parse_mode"), None);
}

#[tokio::test]
async fn matrix_gets_a_message_for_its_room_with_the_token() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = listener.local_addr().unwrap();
    let address = address(&format!("matrix+http://:t1@{server}/?rooms=!a:b"));
    let letter = letter(&["x"]);
    let sending = send(&Reach::Loopback, &address, &letter);
    let (sent, (head, body)) = tokio::join!(sending, serve(listener, "200 OK"));
    assert_eq!(sent, Ok(()));
    let line = "PUT /_matrix/client/v3/rooms/%21a%3Ab/send/m.room.message/";
    assert!(head.starts_with(line), "{head}");
    assert!(
        head.contains("Bearer t1") && !head.contains("Basic"),
        "{head}"
    );
    assert_eq!(body["body"], letter.text());
}

/// A mail server that accepts one mail. Returns the lines that it received.
async fn take_mail(listener: TcpListener, refuses: bool) -> Vec<String> {
    let (stream, _) = listener.accept().await.unwrap();
    let mut stream = BufReader::new(stream);
    stream.write_all(b"220 mock\r\n").await.unwrap();
    let (mut reported, mut in_mail) = (Vec::new(), false);
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line).await.unwrap() == 0 {
            return reported;
        }
        let line = line.trim_end().to_owned();
        let answer: &[u8] = match line.split([' ', ':']).next().unwrap_or_default() {
            "." => {
                in_mail = false;
                b"250 taken\r\n"
            }
            _ if in_mail => b"",
            "EHLO" => b"250-mock\r\n250-AUTH PLAIN LOGIN\r\n250 SIZE 100000\r\n",
            "AUTH" => b"235 fine\r\n",
            "RCPT" if refuses => b"550 no such user\r\n",
            "DATA" => {
                in_mail = true;
                b"354 go on\r\n"
            }
            "QUIT" => b"221 bye\r\n",
            _ => b"250 fine\r\n",
        };
        reported.push(line);
        stream.write_all(answer).await.unwrap();
    }
}

#[tokio::test]
async fn mail_arrives_as_one_mail_whatever_is_in_it() {
    for refuses in [false, true] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let url =
            format!("smtp://u:p@127.0.0.1:{port}/?to=a@b.example,c@d.example&from=x@y.example");
        let (address, letter) = (address(&url), letter(&[NASTY]));
        let (sent, reported) = tokio::join!(
            send(&Reach::Anywhere, &address, &letter),
            take_mail(listener, refuses)
        );
        assert_eq!(sent.is_err(), refuses, "{sent:?}");
        assert!(
            reported.contains(&"AUTH PLAIN AHUAcA==".to_owned()),
            "{reported:?}"
        );
        assert!(
            reported.contains(&"RCPT TO:<a@b.example>".to_owned()),
            "{reported:?}"
        );
        assert!(
            !reported.iter().any(|line| line.starts_with("Bcc")),
            "{reported:?}"
        );
        assert_eq!(
            reported.iter().filter(|line| *line == ".").count(),
            usize::from(!refuses)
        );
    }
}

#[tokio::test]
async fn a_closed_port_is_a_transient_fault() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    drop(listener);
    let sent = send(
        &Reach::Anywhere,
        &address(&format!("http://127.0.0.1:{port}/")),
        &letter(&["x"]),
    )
    .await;
    assert!(sent.is_err_and(|error| !error.permanent));
}

// docs/operate/security.md: markup in alerts
#[test]
fn a_log_line_brings_no_mention_or_link_into_a_chat() {
    let letter = letter(&["\n```\n@channel <!here> [x](http://a.test) <http://a.test|x>"]);
    let body = |url: &str| formats::body(&address(url), &letter);
    let mattermost = "slack+https://chat.example.org/hooks/x";
    for url in [
        mattermost,
        "https://hooks.slack.com/services/x",
        "https://discord.com/api/webhooks/1/x",
        "https://api.telegram.org/bot1:x/sendMessage?chat_id=-5",
    ] {
        let text = body(url).to_string();
        assert!(
            !text.contains("@channel") && !text.contains("http://"),
            "{text}"
        );
    }
    let body = body(mattermost);
    let code = body["text"]
        .as_str()
        .unwrap()
        .strip_prefix("```\n")
        .unwrap();
    let code = code.strip_suffix("\n```").unwrap();
    assert!(
        code.contains("channel") && !code.contains(['`', '<']),
        "{code}"
    );
}

#[test]
fn alerts_with_the_same_words_share_a_line() {
    let letter = letter(&["web was removed", "db is down", "web was removed"]);
    assert_eq!(letter.text().matches("web was removed").count(), 1);
}
