//! Rules of Traefik's routers, such as ``Host(`a.org`) && (PathPrefix(`/x`) || !Method(`POST`))``.

/// One condition: a function with its arguments, possibly negated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Literal {
    pub(super) function: String,
    pub(super) arguments: Vec<String>,
    pub(super) not: bool,
}

/// Maximum number of alternatives that a rule may expand to.
const MAX_WAYS: usize = 32;

const MAX_DEPTH: usize = 16;

#[derive(Debug)]
enum Rule {
    One(Literal),
    Not(Box<Rule>),
    All(Vec<Rule>),
    Any(Vec<Rule>),
}

/// Expands a rule to disjunctive normal form: a list of alternatives, each with conditions that must all hold.
pub(super) fn ways(text: &str) -> Result<Vec<Vec<Literal>>, String> {
    let mut reader = Reader { rest: text.trim() };
    let rule = reader.any(0)?;
    match reader.rest {
        "" => expand(&rule, false),
        rest => Err(format!("'{}' follows its end", start_of(rest))),
    }
}

fn start_of(text: &str) -> String {
    text.chars().take(20).collect()
}

fn expand(rule: &Rule, not: bool) -> Result<Vec<Vec<Literal>>, String> {
    let (parts, together) = match rule {
        Rule::One(literal) => return one_of(literal, not),
        Rule::Not(rule) => return expand(rule, !not),
        Rule::All(parts) => (parts, !not),
        Rule::Any(parts) => (parts, not),
    };
    let mut ways: Vec<Vec<Literal>> = if together {
        vec![Vec::new()]
    } else {
        Vec::new()
    };
    for part in parts {
        let part = expand(part, not)?;
        if together {
            let joined = ways.iter().flat_map(|way| {
                part.iter()
                    .map(move |more| [way.as_slice(), more.as_slice()].concat())
            });
            ways = joined.take(MAX_WAYS + 1).collect();
        } else {
            ways.extend(part);
        }
        if ways.len() > MAX_WAYS {
            return Err(too_many());
        }
    }
    Ok(ways)
}

/// Functions that take several arguments in Traefik 2, and match if any argument matches.
const LISTS: [&str; 5] = ["hostregexp", "path", "pathprefix", "method", "clientip"];

fn one_of(literal: &Literal, not: bool) -> Result<Vec<Vec<Literal>>, String> {
    let mut literal = literal.clone();
    literal.not ^= not;
    let is_list = LISTS.contains(&literal.function.to_ascii_lowercase().as_str());
    if !is_list || literal.arguments.len() < 2 {
        return Ok(vec![vec![literal]]);
    }
    if literal.arguments.len() > MAX_WAYS {
        return Err(too_many());
    }
    let arguments = literal.arguments.iter();
    let each: Vec<Literal> = arguments
        .map(|argument| Literal {
            arguments: vec![argument.clone()],
            ..literal.clone()
        })
        .collect();
    Ok(match literal.not {
        true => vec![each],
        false => each.into_iter().map(|one| vec![one]).collect(),
    })
}

fn too_many() -> String {
    format!("it may hold in more than {MAX_WAYS} ways")
}

struct Reader<'t> {
    rest: &'t str,
}

impl Reader<'_> {
    fn takes(&mut self, token: &str) -> bool {
        let rest = self.rest.strip_prefix(token);
        if let Some(rest) = rest {
            self.rest = rest.trim_start();
        }
        rest.is_some()
    }

    fn any(&mut self, depth: usize) -> Result<Rule, String> {
        let mut parts = vec![self.all(depth)?];
        while self.takes("||") {
            parts.push(self.all(depth)?);
        }
        Ok(Rule::Any(parts))
    }

    fn all(&mut self, depth: usize) -> Result<Rule, String> {
        let mut parts = vec![self.one(depth)?];
        while self.takes("&&") {
            parts.push(self.one(depth)?);
        }
        Ok(Rule::All(parts))
    }

    fn one(&mut self, depth: usize) -> Result<Rule, String> {
        if depth > MAX_DEPTH {
            return Err("it is nested too deeply".to_owned());
        }
        if self.takes("!") {
            return Ok(Rule::Not(Box::new(self.one(depth + 1)?)));
        }
        if self.takes("(") {
            let rule = self.any(depth + 1)?;
            return match self.takes(")") {
                true => Ok(rule),
                false => Err("a bracket is not closed".to_owned()),
            };
        }
        self.function().map(Rule::One)
    }

    fn function(&mut self) -> Result<Literal, String> {
        let end = self.rest.find(|c: char| !c.is_ascii_alphanumeric());
        let (name, rest) = self.rest.split_at(end.unwrap_or(self.rest.len()));
        let function = name.to_owned();
        self.rest = rest.trim_start();
        if function.is_empty() || !self.takes("(") {
            let found = format!("{function}{}", start_of(self.rest));
            return Err(format!("'{found}' is not a condition"));
        }
        let mut arguments = Vec::new();
        while !self.takes(")") {
            arguments.push(self.text()?);
            self.takes(",");
        }
        Ok(Literal {
            function,
            arguments,
            not: false,
        })
    }

    fn text(&mut self) -> Result<String, String> {
        let mark = self
            .rest
            .chars()
            .next()
            .filter(|c| matches!(c, '`' | '"' | '\''));
        let inner = mark.and_then(|mark| self.rest[1..].split_once(mark));
        let Some((text, rest)) = inner else {
            return Err(format!(
                "a text begins or ends wrongly at '{}'",
                start_of(self.rest)
            ));
        };
        self.rest = rest.trim_start();
        Ok(text.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Formats a rule's alternatives as `a+!b | c`.
    fn shown(text: &str) -> Result<String, String> {
        let literal = |literal: &Literal| {
            let not = if literal.not { "!" } else { "" };
            format!("{not}{}:{}", literal.function, literal.arguments.join(","))
        };
        let way = |way: &Vec<Literal>| way.iter().map(literal).collect::<Vec<_>>().join("+");
        Ok(ways(text)?.iter().map(way).collect::<Vec<_>>().join(" | "))
    }

    #[test]
    fn rules_are_taken_apart() {
        for (text, expected) in [
            ("Host(`a.org`)", "Host:a.org"),
            ("Host(`a`, `b`) && Path(\"/x\")", "Host:a,b+Path:/x"),
            (
                "(Host(`a`) || Host(`b`)) && Path(`/x`)",
                "Host:a+Path:/x | Host:b+Path:/x",
            ),
            (
                "Host(`a`) && PathPrefix(`/x`, `/y`)",
                "Host:a+PathPrefix:/x | Host:a+PathPrefix:/y",
            ),
            ("!Method(`PUT`, `POST`)", "!Method:PUT+!Method:POST"),
            ("Headers(`X-A`, `b`)", "Headers:X-A,b"),
            ("!(Host(`a`) && Path(`/x`))", "!Host:a | !Path:/x"),
            ("!(Host(`a`)||Path(`/x`))", "!Host:a+!Path:/x"),
            (
                "Host(`a`) || Host(`b`) && Path(`/x`)",
                "Host:a | Host:b+Path:/x",
            ),
        ] {
            assert_eq!(shown(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn reports_what_is_no_rule() {
        let wide = ["(A(`1`)||A(`2`))"; 9].join("&&");
        let deep = "(".repeat(1_000);
        for bad in [
            "",
            "Host",
            "Host(",
            "Host(a.org)",
            "Host(`a.org",
            "Host(`a`) Host(`b`)",
            "Host(`a`) &&",
            "Host(`ä`) ä",
            "ä",
            wide.as_str(),
            deep.as_str(),
        ] {
            assert!(ways(bad).is_err(), "{bad}");
        }
    }
}
