use super::*;
use crate::HealthCheck;

/// `NAME=value`, or a command whose arguments are separated by `|`.
fn spec(text: &str) -> ServiceSpec {
    let mut spec = ServiceSpec::default();
    if text.contains('|') {
        spec.command = text.split('|').map(str::to_owned).collect();
    } else if let Some((name, value)) = text.split_once('=') {
        spec.environment.insert(name.to_owned(), value.to_owned());
    }
    spec
}

/// `%` stands for the password.
const WITH_PASSWORD: [&str; 9] = [
    "POSTGRES_PASSWORD=%",
    "DB_PASS=%",
    "URL=postgres://app:%@db:5432/shop",
    "URL=redis://:%@cache",
    "DSN=Server=db;Password=%;Pooling=true",
    "JDBC=jdbc:mysql://db/shop?password=%&ssl=1",
    "redis-server|--requirepass|%|--port|1",
    "server|--db-password=%",
    "sh|-c|exec redis-server --requirepass '%' --port 1",
];

#[test]
fn a_password_is_found_by_its_name_in_a_url_and_behind_a_flag() {
    for text in WITH_PASSWORD {
        let with = |password| spec(&text.replace('%', password));
        assert_eq!(changed(&with("one"), &with("other")).len(), 1, "{text}");
        assert_eq!(changed(&with("one"), &with("one")), [], "{text}");
        assert_eq!(empty(&with("")).len(), 1, "{text}");
        assert_eq!(empty(&with("one")), [], "{text}");
    }
}

#[test]
fn other_changes_are_no_passwords() {
    for (old, new) in [
        ("URL=postgres://app:a@db/one", "URL=postgres://app:a@db/two"),
        (
            "URL=postgres://app:a@db/one",
            "URL=postgres://app:b@new/one",
        ),
        ("URL=http://db:80/a@b", "URL=http://db:81/a@b"),
        ("PASSWORD_MIN_LENGTH=8", "PASSWORD_MIN_LENGTH=12"),
        ("ALLOW_EMPTY_PASSWORD=1", "ALLOW_EMPTY_PASSWORD=0"),
        ("DB_PASSWORD_FILE=/a", "DB_PASSWORD_FILE=/b"),
        ("PROXY_PASS=http://a", "PROXY_PASS=http://b"),
        ("PWD=/a", "PWD=/b"),
        ("DB_PASSWORD=a", "DB_PASSWORD_FILE=/a"),
        ("redis|--requirepass|a", "redis|--port|1|--requirepass|a"),
    ] {
        assert_eq!(changed(&spec(old), &spec(new)), [], "{old}");
    }
}

#[test]
fn a_command_that_loses_its_password_has_changed_it() {
    let present = spec("redis|--requirepass|a");
    let mut open = spec("redis|--port|1");
    assert_eq!(changed(&present, &open)[0].place, Place::Command);
    keep(&mut open, &present);
    assert_eq!(open.command, present.command);
}

#[test]
fn the_host_comes_from_the_url_or_from_a_variable_beside_it() {
    let host = |old, new: &ServiceSpec| changed(&spec(old), new).remove(0).host;
    let url = spec("URL=mysql://a:new@db:3306/x");
    assert_eq!(host("URL=mysql://a:old@db/x", &url).as_deref(), Some("db"));
    let mut beside = spec("DB_PASSWORD=new");
    assert_eq!(host("DB_PASSWORD=old", &beside), None);
    beside.environment.extend(spec("DB_HOST=db:1").environment);
    assert_eq!(host("DB_PASSWORD=old", &beside).as_deref(), Some("db"));
}

#[test]
fn only_the_password_is_kept() {
    for text in WITH_PASSWORD {
        let with = |password| spec(&text.replace('%', password));
        let mut earlier = with("revoked");
        keep(&mut earlier, &with("now"));
        assert_eq!(earlier, with("now"), "{text}");
    }
    let checked = |text, password: &str| ServiceSpec {
        health: Some(HealthCheck {
            test: HealthTest::Shell(format!("ping -a {password}")),
            ..HealthCheck::default()
        }),
        ..spec(text)
    };
    let mut earlier = checked("URL=redis://:revoked@db/1", "revoked");
    keep(&mut earlier, &checked("URL=redis://:now@db/2", "now"));
    assert_eq!(earlier, checked("URL=redis://:now@db/1", "now"));
}
