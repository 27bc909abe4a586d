//! Compares the output that a page shows with what the commands printed.

use regex::Regex;

/// Values that differ from run to run. Where the page shows one, the output may have any other of the same kind.
const VARYING: [&str; 8] = [
    r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d[:.0-9]*Z?",
    r"\d+\.\d+\.\d+\.\d+",
    // The ports that nodes choose.
    r":\d{5}\b",
    r"\b(?:\d+(?:\.\d+)? ?(?:ms|s|min|m|h|d))+\b",
    r"\b\d+(?:\.\d+)? ?(?:B|KiB|MiB|GiB)\b",
    r"\S+ \(uid \d+\)",
    // Shares depend on the size of the machine.
    r"\d+%",
    r" +",
];

/// An id has eight or more letters and digits. The page shows one with a digit, which tells it from a word.
const ID: &str = r"\b[a-z0-9]{8,}\b";

fn pattern(text: &str) -> Regex {
    Regex::new(text).expect("a pattern")
}

/// The pattern of one line. `…` stands for any text.
fn line_pattern(line: &str, tokens: &Regex) -> String {
    let literal = |text: &str| regex::escape(text).replace('…', ".*");
    let (mut built, mut done) = (String::new(), 0);
    for found in tokens.captures_iter(line) {
        let whole = found.get(0).expect("the whole match");
        let kind = (0..VARYING.len()).find(|kind| found.get(kind + 1).is_some());
        let any = match kind {
            Some(kind) => VARYING[kind],
            None if whole.as_str().contains(|c: char| c.is_ascii_digit()) => ID,
            None => continue,
        };
        built.push_str(&literal(&line[done..whole.start()]));
        built.push_str(any);
        done = whole.end();
    }
    format!("{built}{} *\n", literal(&line[done..]))
}

/// Whether the output has the shown lines in their order. With `whole` it may have no others, except where a line is `…`.
pub(super) fn matches(shown: &str, printed: &str, whole: bool) -> bool {
    const ANY_LINES: &str = "(?:.*\n)*";
    let tokens = pattern(&format!("({})|{ID}", VARYING.join(")|(")));
    let between = if whole { "" } else { ANY_LINES };
    let lines = shown.lines().map(|line| match line {
        "…" => ANY_LINES.to_owned(),
        line => line_pattern(line, &tokens),
    });
    let lines = lines.collect::<Vec<String>>().join(between);
    let printed = format!("{}\n", printed.trim_end());
    // ASCII classes keep the pattern small.
    let all = format!("^{between}{lines}{between}$")
        .replace(r"\b", r"(?-u:\b)")
        .replace(r"\d", "[0-9]");
    pattern(&all).is_match(&printed)
}

#[test]
fn ids_times_and_ports_may_differ() {
    let shown = "web.0  ready  1s  127.0.0.1:24190  933348dfc97b  (139 ms)";
    let printed = "web.0 ready   1m2s  127.9.0.11:31000  abcdefabcdef  (1.35 s)\n";
    assert!(matches(shown, printed, true));
}

#[test]
fn words_counts_and_chosen_ports_may_not_differ() {
    let shown = "web replaced 2 of 2 on :8081";
    assert!(matches(shown, shown, true));
    for (old, new) in [("replaced", "restored"), ("2 of", "1 of"), ("8081", "8082")] {
        assert!(!matches(shown, &shown.replace(old, new), false), "{new}");
    }
}

#[test]
fn further_lines_need_an_ellipsis_or_a_command_that_changes_something() {
    assert!(!matches("a\nc", "a\nb\nc\n", true));
    assert!(matches("a\n…\nc…", "a\nb\ncd\n", true));
    assert!(matches("a\nc", "a\nb\nc\nd", false));
    assert!(!matches("c\na", "a\nb\nc\n", false));
}
