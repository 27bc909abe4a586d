//! Reads the fenced blocks of a page.

/// How the commands of a block behave.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Kind {
    /// They run once. They also print progress, so the page need not show every line.
    #[default]
    Changes,
    /// As `Changes`, but the last command must fail.
    Fails,
    /// They are repeated until they print all that the page shows, and nothing else.
    Reads,
}

/// A fenced block for a shell, with the node that it runs on; no node if it is only shown.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Block {
    pub(super) on: Option<String>,
    /// A lab of `tests/labs/manual/` runs it, on hosts that this test does not have.
    pub(super) in_lab: bool,
    pub(super) text: String,
    pub(super) kind: Kind,
    /// The files that the page writes or changes before this block: their language, name and text.
    pub(super) files: Vec<[String; 3]>,
    pub(super) output: Option<String>,
}

/// The blocks of a page that are meant for a shell.
pub(super) fn blocks(page: &str) -> Vec<Block> {
    let mut blocks: Vec<Block> = Vec::new();
    let mut files = Vec::new();
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        let Some(info) = line.strip_prefix("```").filter(|info| !info.is_empty()) else {
            continue;
        };
        let text: Vec<&str> = lines.by_ref().take_while(|line| *line != "```").collect();
        let text = text.join("\n");
        let words: Vec<&str> = info.split(' ').collect();
        let (on, kind) = match words[..] {
            ["sh", "shown"] => (None, Kind::Changes),
            ["sh", "on" | "lab", node] => (Some(node), Kind::Changes),
            ["sh", "on" | "lab", node, "fails"] => (Some(node), Kind::Fails),
            ["sh", "on" | "lab", node, "reads"] => (Some(node), Kind::Reads),
            ["sh", ..] => panic!("a block says none of `shown`, `on` and `lab`: {text}"),
            [language, "file", name] => {
                files.push([language.to_owned(), name.to_owned(), text]);
                continue;
            }
            ["text", "output"] => {
                let run = blocks.last_mut();
                let run = run.filter(|block| block.on.is_some() && block.output.is_none());
                run.expect("output follows commands that are run").output = Some(text);
                continue;
            }
            _ => continue,
        };
        blocks.push(Block {
            on: on.map(str::to_owned),
            in_lab: words[1] == "lab",
            text,
            kind,
            files: std::mem::take(&mut files),
            output: None,
        });
    }
    blocks
}

/// Applies the lines of a `diff` block to a file's text.
pub(super) fn patched(text: &str, diff: &str) -> String {
    let without = |mark: char| -> String {
        let kept = diff.lines().filter(|line| !line.starts_with(mark));
        kept.flat_map(|line| [line.get(1..).unwrap_or_default(), "\n"])
            .collect()
    };
    let old = without('+');
    assert_eq!(text.matches(&old).count(), 1, "{diff}\nin\n{text}");
    text.replace(&old, &without('-'))
}
