//! Derives host names from a `HostRegexp` expression.
//!
//! A route has a full host name, or `*.example.org` for all names one label below a domain. Any other expression, such
//! as `api-[0-9]+.example.org`, becomes a condition on such a route.

use std::slice;

use dunlin_state::model::{http_regex, is_host};
use regex_syntax::hir::{Class, Hir, HirKind, Repetition};

/// Maximum number of names for one expression.
const MAX_NAMES: usize = 32;

/// Maximum number of subexpressions that are examined: each `(…)?` doubles their number.
const MAX_PARTS: usize = 256;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Names {
    /// Route hosts that together cover all names that the expression matches. An empty host matches every name. The
    /// list is empty if there are no such hosts.
    pub(super) hosts: Vec<String>,
    /// Whether `hosts` match no names beyond those of the expression.
    pub(super) are_exact: bool,
    /// A regular expression that matches exactly these names.
    pub(super) pattern: String,
}

/// Returns the names that an expression matches, or `None` if it cannot be parsed.
pub(super) fn names_of(text: &str) -> Option<Names> {
    let begins = |at: usize| text[at + 1..].starts_with(|c: char| c.is_ascii_alphabetic());
    let is_template = text.match_indices('{').any(|(at, _)| begins(at));
    let regex = match is_template {
        true => of_template(text, "[^.]+")?,
        false => text.to_owned(),
    };
    let pattern = whole_name(&regex);
    // Apply the same limits as to every other regular expression.
    http_regex(&pattern)?;
    let parsed = bare(&regex_syntax::parse(&regex).ok()?);
    let hosts = |scope| {
        let mut left = MAX_PARTS;
        let mut hosts = hosts(&parsed, scope, &mut left)?;
        hosts.sort();
        hosts.dedup();
        let is_one = |host: &String| host.is_empty() || is_host(host);
        hosts.iter().all(is_one).then_some(hosts)
    };
    let exact = hosts(Scope::Exact);
    Some(Names {
        are_exact: exact.is_some(),
        hosts: exact.or_else(|| hosts(Scope::Wider)).unwrap_or_default(),
        pattern,
    })
}

/// Anchors an expression to match a whole name, case-insensitively.
pub(super) fn whole_name(regex: &str) -> String {
    format!("^(?i:{regex})$")
}

/// Whether the hosts must match exactly the names of an expression, or may match more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    Exact,
    Wider,
}

/// Converts a Traefik 2 template such as `{name:[a-z]+}.example.org`, in which text outside the braces is literal.
/// `any` is the pattern for a placeholder that has only a name.
pub(super) fn of_template(text: &str, any: &str) -> Option<String> {
    let (mut regex, mut rest) = (String::new(), text);
    while let Some((plain, inner)) = rest.split_once('{') {
        let mut depth = 1;
        let end = inner.find(|c| {
            depth += i32::from(c == '{') - i32::from(c == '}');
            depth == 0
        })?;
        let (_, part) = inner[..end].split_once(':').unwrap_or(("", any));
        regex.push_str(&format!("{}(?:{part})", regex_syntax::escape(plain)));
        rest = &inner[end + 1..];
    }
    regex.push_str(&regex_syntax::escape(rest));
    Some(regex)
}

/// Strips capture groups and anchors, which are irrelevant because the expression always matches whole names.
fn bare(hir: &Hir) -> Hir {
    match hir.kind() {
        HirKind::Look(_) => Hir::empty(),
        HirKind::Capture(group) => bare(&group.sub),
        HirKind::Concat(parts) => Hir::concat(parts.iter().map(bare).collect()),
        HirKind::Alternation(parts) => Hir::alternation(parts.iter().map(bare).collect()),
        HirKind::Repetition(repetition) => Hir::repetition(Repetition {
            sub: Box::new(bare(&repetition.sub)),
            ..repetition.clone()
        }),
        HirKind::Empty | HirKind::Literal(_) | HirKind::Class(_) => hir.clone(),
    }
}

fn hosts(hir: &Hir, scope: Scope, left: &mut usize) -> Option<Vec<String>> {
    *left = left.checked_sub(1)?;
    if let Some(names) = texts(hir, left) {
        return Some(names);
    }
    let parts = match hir.kind() {
        HirKind::Alternation(ways) => return any_of(ways, scope, left),
        HirKind::Concat(parts) => parts.as_slice(),
        _ => slice::from_ref(hir),
    };
    // `(.+\.)?example\.org` matches `example.org` and its subdomains.
    for (at, part) in parts.iter().enumerate() {
        let ways = match part.kind() {
            HirKind::Alternation(ways) => ways.clone(),
            HirKind::Repetition(Repetition {
                min: 0,
                max: Some(1),
                sub,
                ..
            }) => vec![Hir::empty(), Hir::clone(sub)],
            _ => continue,
        };
        let (before, after) = (&parts[..at], &parts[at + 1..]);
        let with = |way: &Hir| Hir::concat([before, slice::from_ref(way), after].concat());
        let ways: Vec<Hir> = ways.iter().map(with).collect();
        return any_of(&ways, scope, left);
    }
    let ends = (0..=parts.len()).find_map(|at| {
        let rest = texts(&Hir::concat(parts[at..].to_vec()), left)?;
        Some((Hir::concat(parts[..at].to_vec()), rest))
    });
    let (first, rest) = ends?;
    let below = rest.iter().map(|rest| match scope {
        Scope::Exact => rest.strip_prefix('.'),
        Scope::Wider => below(&first, rest),
    });
    let below = below.map(|domain| Some(format!("*.{}", domain?)));
    if scope == Scope::Wider {
        return below.collect();
    }
    let first = http_regex(&format!("^(?:{first})$"))?;
    let fits = |names: [&str; 3]| names.iter().all(|name| first.is_match(name));
    if rest.iter().all(String::is_empty) {
        return fits(["shop", "mail.example.org", "a-1.b.c"]).then(|| vec![String::new()]);
    }
    below
        .collect::<Option<_>>()
        .filter(|_| fits(["shop", "mail", "administration"]))
}

/// Returns the parent domain of the names that begin with `first` and end with `rest`, if they are one label below it.
fn below<'r>(first: &Hir, rest: &'r str) -> Option<&'r str> {
    let (label, domain) = rest.split_once('.')?;
    (label.is_empty() || !may_have_dot(first)).then_some(domain)
}

fn may_have_dot(hir: &Hir) -> bool {
    match hir.kind() {
        HirKind::Empty | HirKind::Look(_) => false,
        HirKind::Literal(text) => text.0.contains(&b'.'),
        HirKind::Class(Class::Unicode(class)) => {
            let mut ranges = class.iter();
            ranges.any(|range| (range.start()..=range.end()).contains(&'.'))
        }
        HirKind::Class(Class::Bytes(_)) => true,
        HirKind::Repetition(repetition) => may_have_dot(&repetition.sub),
        HirKind::Capture(group) => may_have_dot(&group.sub),
        HirKind::Concat(parts) | HirKind::Alternation(parts) => parts.iter().any(may_have_dot),
    }
}

fn any_of(ways: &[Hir], scope: Scope, left: &mut usize) -> Option<Vec<String>> {
    let mut all = Vec::new();
    for way in ways {
        all.extend(hosts(way, scope, left)?);
    }
    (all.len() <= MAX_NAMES).then_some(all)
}

/// All strings that match, in lower case, if there are only a few.
fn texts(hir: &Hir, left: &mut usize) -> Option<Vec<String>> {
    *left = left.checked_sub(1)?;
    let mut all = match hir.kind() {
        HirKind::Empty => vec![String::new()],
        HirKind::Literal(text) => vec![str::from_utf8(&text.0).ok()?.to_ascii_lowercase()],
        HirKind::Class(Class::Unicode(class)) => {
            let chars = class.iter().flat_map(|range| range.start()..=range.end());
            // Browsers send only ASCII host names.
            let chars = chars.take_while(char::is_ascii).take(2 * MAX_NAMES + 1);
            chars.map(|c| c.to_ascii_lowercase().to_string()).collect()
        }
        HirKind::Repetition(Repetition {
            min: 0,
            max: Some(1),
            sub,
            ..
        }) => [vec![String::new()], texts(sub, left)?].concat(),
        HirKind::Concat(parts) => {
            let mut all = vec![String::new()];
            for part in parts {
                let more = texts(part, left)?;
                let joined = all
                    .iter()
                    .flat_map(|a| more.iter().map(move |b| format!("{a}{b}")));
                all = joined.take(MAX_NAMES + 1).collect();
            }
            all
        }
        HirKind::Alternation(ways) => {
            let mut all = Vec::new();
            for way in ways {
                all.extend(texts(way, left)?);
            }
            all
        }
        HirKind::Class(Class::Bytes(_))
        | HirKind::Look(_)
        | HirKind::Capture(_)
        | HirKind::Repetition(_) => return None,
    };
    all.sort();
    all.dedup();
    (1..=MAX_NAMES).contains(&all.len()).then_some(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_are_for_names_that_routes_can_have() {
        for (text, expected) in [
            (r"^shop\.a\.org$", "shop.a.org"),
            (r"^(www\.)?a\.org$", "a.org www.a.org"),
            (
                r"(?i)(Shop|mail)\.a\.(org|net)",
                "mail.a.net mail.a.org shop.a.net shop.a.org",
            ),
            ("{sub:(www|shop)}.a.org", "shop.a.org www.a.org"),
            ("{sub:[a-z]{2,9}}.a.org", "some of *.a.org"),
            ("{any}.a.org", "*.a.org"),
            ("{any:[a-z0-9-]+}.a.org", "*.a.org"),
            (r"^.+\.a\.(org|net)$", "*.a.net *.a.org"),
            (r"(.+\.)?a\.org", "*.a.org a.org"),
            (r"^[a-z0-9][a-z0-9-]*\.a\.org$", "*.a.org"),
            ("{host:.+}", ""),
            (".*", ""),
            (r"^api-[0-9]+\.a\.org$", "some of *.a.org"),
            (r"^([0-9]+-api|shop)\.a\.org$", "some of *.a.org shop.a.org"),
            (r"^[a-m]+\.a\.org$", "some of *.a.org"),
            (r".*a\.org", "some of "),
            ("^admin-.+", "some of "),
            ("{open:.+", "-"),
            ("(", "-"),
        ] {
            let shown = |names: Names| {
                let some = if names.are_exact { "" } else { "some of " };
                format!("{some}{}", names.hosts.join(" "))
            };
            let shown = names_of(text).map_or("-".to_owned(), shown);
            assert_eq!(shown, expected, "{text}");
        }
    }

    #[test]
    fn an_expression_with_many_ways_ends_soon() {
        for text in ["(a+)?", "[ab]", "(a|b+)"] {
            let hosts = names_of(&text.repeat(99)).map(|names| names.hosts);
            assert_eq!(hosts.unwrap_or_default(), [""; 0], "{text}");
        }
    }
}
