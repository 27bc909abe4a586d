use super::*;

/// The completions of a line's last word.
fn at(line: &str) -> Next {
    let mut command = Cli::command();
    command.build();
    let words: Vec<String> = line.split(' ').skip(1).map(str::to_owned).collect();
    let (last, before) = words
        .split_last()
        .expect("a line ends with the word that is typed");
    next(&command, before, last)
}

fn words(line: &str) -> Vec<String> {
    match at(line) {
        Next::Words(words) => words.into_iter().map(|(word, _)| word).collect(),
        other => panic!("{line}: {other:?}"),
    }
}

#[test]
fn names_are_those_of_what_a_command_is_about() {
    for (line, kind) in [
        ("dunlin logs ", Kind::Service),
        ("dunlin logs -f web ", Kind::Service),
        ("dunlin exec -it ", Kind::Service),
        ("dunlin -n shop scale ", Kind::Service),
        ("dunlin rm web ", Kind::Service),
        ("dunlin drain ", Kind::Node),
        ("dunlin ps --node ", Kind::Node),
        ("dunlin ps --node=", Kind::Node),
        ("dunlin volume rm ", Kind::Volume),
        ("dunlin secret rm ", Kind::Secret),
        ("dunlin context use ", Kind::Context),
        ("dunlin --context ", Kind::Context),
        ("dunlin down ", Kind::Project),
        ("dunlin stack rm ", Kind::Project),
        ("dunlin ls -n ", Kind::Namespace),
        ("dunlin compose stop ", Kind::Service),
    ] {
        assert_eq!(at(line), Next::Name(kind), "{line}");
    }
}

#[test]
fn commands_flags_and_their_values_are_offered() {
    assert!(words("dunlin ").contains(&"deploy".to_owned()));
    assert!(words("dunlin volume ").contains(&"export".to_owned()));
    assert!(words("dunlin deploy --").contains(&"--remove-orphans".to_owned()));
    assert!(
        words("dunlin deploy --").contains(&"--json".to_owned()),
        "global ones too"
    );
    assert_eq!(
        words("dunlin deploy --pull "),
        ["always", "missing", "never"]
    );
    assert_eq!(
        words("dunlin deploy --pull = a"),
        ["always", "missing", "never"]
    );
    assert_eq!(at("dunlin deploy -f "), Next::File);
    assert_eq!(at("dunlin deploy "), Next::File);
    assert_eq!(words("dunlin nosuch x y "), [""; 0]);
}
