//! Formats an alert message for each service. User content, such as the last line of a log, is escaped so that no
//! service interprets it as a link, a mention or markup.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use dunlin_api::{AlertAddress, AlertService};
use dunlin_core::alerts::{Alert, Message};
use serde_json::{Value, json};

/// Maximum alert lines in a message text. Further lines are only counted.
const LINES: usize = 20;

/// A text length, in characters, that all services accept. Discord's limit is 2,000.
const MAX_TEXT: usize = 1_900;

/// A message before it is formatted for a particular service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Letter {
    pub(super) id: String,
    /// The first line, or the subject.
    pub(super) title: String,
    /// One line for each alert.
    pub(super) lines: Vec<String>,
    /// Creation time, in milliseconds since the Unix epoch.
    pub(super) at: u64,
    /// The mail recipients that still lack it; empty for all.
    pub(super) only: Vec<String>,
    cluster: String,
    alerts: Vec<Alert>,
}

impl Letter {
    pub(super) fn new(cluster: &str, message: &Message, at: u64) -> Self {
        let alerts = message.alerts.clone();
        let said: String = alerts
            .iter()
            .map(|alert| format!("{}{}", alert.id, alert.solved))
            .collect();
        let hash = blake3::hash(format!("{}{said}", message.receiver).as_bytes());
        let title = match alerts.as_slice() {
            [alert] => headline(&line(alert)).to_owned(),
            all => {
                let solved = all.iter().filter(|alert| alert.solved).count();
                match (all.len() - solved, solved) {
                    (0, solved) => format!("{solved} problems are solved"),
                    (1, 0) => "1 problem".to_owned(),
                    (wrong, 0) => format!("{wrong} problems"),
                    (1, solved) => format!("1 problem, {solved} solved"),
                    (wrong, solved) => format!("{wrong} problems, {solved} solved"),
                }
            }
        };
        // The removal of a service closes all its alerts with the same words.
        let mut seen = BTreeSet::new();
        let lines = alerts.iter().map(|alert| one_line(&line(alert)));
        Self {
            id: hash.to_hex()[..16].to_owned(),
            title: format!("Dunlin: {}", one_line(&title)),
            lines: lines.filter(|line| seen.insert(line.clone())).collect(),
            only: Vec::new(),
            at,
            cluster: cluster.to_owned(),
            alerts,
        }
    }

    pub(super) fn test(cluster: &str, at: u64) -> Self {
        Self {
            id: format!("test-{at}"),
            title: "Dunlin: test, alerts arrive here".to_owned(),
            lines: vec!["This is a test of `dunlin alert test`. Nothing is wrong.".to_owned()],
            at,
            cluster: cluster.to_owned(),
            alerts: Vec::new(),
            only: Vec::new(),
        }
    }

    /// Whether all its alerts are resolved.
    fn is_solved(&self) -> bool {
        self.alerts.iter().all(|alert| alert.solved)
    }

    /// The text below the title.
    fn details(&self) -> String {
        match self.lines.as_slice() {
            [line] => cut(line),
            _ => self.text(),
        }
    }

    /// Title and lines as one text of bounded length.
    pub(super) fn text(&self) -> String {
        let mut text = match self.alerts.as_slice() {
            [_] => format!("Dunlin: {}", self.lines[0]),
            _ => self.title.clone(),
        };
        if self.alerts.len() != 1 {
            for line in self.lines.iter().take(LINES) {
                // Writing to a String cannot fail.
                let _ = write!(text, "\n- {line}");
            }
            if let Some(more @ 1..) = self.lines.len().checked_sub(LINES) {
                let _ = write!(text, "\n… and {more} more");
            }
        }
        cut(&text)
    }
}

fn line(alert: &Alert) -> String {
    match alert.solved {
        true => format!("solved: {}", headline(&alert.text)),
        false => alert.text.clone(),
    }
}

/// A summary without the details, short enough for a phone notification.
pub(super) fn headline(text: &str) -> &str {
    /// Minimum length of a headline, in characters. `shop/web:` alone is not informative.
    const LEAST: usize = 25;
    let text = text.split_once("; next").map_or(text, |(fault, _)| fault);
    let least = text.floor_char_boundary(LEAST);
    let mut ends = [": ", "; ", " ("].iter();
    let ends = ends.by_ref().filter_map(|sign| text[least..].find(sign));
    ends.min().map_or(text, |end| &text[..least + end])
}

/// Replaces control characters, which could end a header or a line.
fn one_line(text: &str) -> String {
    let blank = |c: char| if c.is_control() { ' ' } else { c };
    text.chars().map(blank).collect()
}

fn cut(text: &str) -> String {
    match text.char_indices().nth(MAX_TEXT) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// The body for services that take JSON.
pub(super) fn body(address: &AlertAddress, letter: &Letter) -> Value {
    match address.service {
        AlertService::Webhook | AlertService::Mail => json!({
            "id": letter.id,
            "cluster": letter.cluster,
            "status": if letter.is_solved() { "solved" } else { "firing" },
            "at": letter.at,
            "text": letter.text(),
            "alerts": letter.alerts.iter().map(|alert| json!({
                "id": alert.id,
                "name": alert.name,
                "status": if alert.solved { "solved" } else { "firing" },
                "text": alert.text,
            })).collect::<Vec<_>>(),
        }),
        AlertService::Ntfy => json!({
            "topic": topic(address).1,
            "title": letter.title,
            "message": letter.details(),
            "priority": if letter.is_solved() { 3 } else { 4 },
            "tags": [if letter.is_solved() { "white_check_mark" } else { "warning" }],
        }),
        // Mattermost ignores `mrkdwn`, and converts Slack's `<…>` even in a code block.
        AlertService::Slack if !address.url.is_at("hooks.slack.com") => json!({
            "text": format!("```\n{}\n```", inert(&letter.text()).replace('`', "'").replace('<', "‹")),
        }),
        // An unescaped `<!channel>` would notify the whole channel.
        AlertService::Slack => json!({
            "text": inert(&letter.text()).replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"),
            "mrkdwn": false,
            "unfurl_links": false,
        }),
        AlertService::Discord => json!({
            "content": cut(&without_markup(&inert(&letter.text()))),
            "allowed_mentions": { "parse": [] },
        }),
        AlertService::Telegram => telegram(address, letter),
        AlertService::Matrix => json!({
            "msgtype": "m.text",
            "body": inert(&letter.text()),
            "m.mentions": {},
        }),
        AlertService::Gotify => json!({
            "title": letter.title,
            "message": letter.details(),
            "priority": if letter.is_solved() { 3 } else { 8 },
        }),
    }
}

/// The URL path to which the body is posted.
pub(super) fn path(address: &AlertAddress) -> String {
    match address.service {
        AlertService::Ntfy => {
            let query = &address.url.path_and_query()[address.url.path().len()..];
            format!("{}{query}", topic(address).0)
        }
        AlertService::Telegram => address.url.path().to_owned(),
        _ => address.url.path_and_query().to_owned(),
    }
}

/// Passes the parameters of the address on, except those that would turn the text into markup.
fn telegram(address: &AlertAddress, letter: &Letter) -> Value {
    let mut body = json!({
        "chat_id": address.url.query("chat_id"),
        "text": inert(&letter.text()),
        "link_preview_options": { "is_disabled": true },
    });
    for (name, value) in address.url.parameters() {
        if body.get(name).is_none() && !matches!(name, "parse_mode" | "entities") {
            body[name] = value.parse().unwrap_or(Value::String(value));
        }
    }
    body
}

/// Splits an ntfy URL into the server's path and the topic. JSON is posted to the server's path.
fn topic(address: &AlertAddress) -> (&str, &str) {
    let path = address.url.path().trim_end_matches('/');
    match path.rsplit_once('/') {
        Some(("", topic)) => ("/", topic),
        Some((base, topic)) => (base, topic),
        None => ("/", path),
    }
}

/// Chat services find mentions and URLs in plain text too. A zero-width space hides both from them.
fn inert(text: &str) -> String {
    text.replace('@', "@\u{200b}").replace("://", ":\u{200b}//")
}

fn without_markup(text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    for c in text.chars() {
        if matches!(c, '\\' | '`' | '*' | '_' | '~' | '|' | '>' | '#' | '[') {
            plain.push('\\');
        }
        plain.push(c);
    }
    plain
}
