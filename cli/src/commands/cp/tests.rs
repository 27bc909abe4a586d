use super::name::{Found, Source, Target, asked, parts};
use super::split;

#[test]
fn distinguishes_a_place_in_a_replica_from_a_path_of_this_host() {
    assert_eq!(split("web:/etc"), Some(("web", "/etc")));
    assert_eq!(split("web.1:a:b"), Some(("web.1", "a:b")));
    assert_eq!(split("shop/web:/etc"), Some(("shop/web", "/etc")));
    for path in ["-", "a", "./a:b", "/a:b", "../b:c", ":a"] {
        assert_eq!(split(path), None, "{path}");
    }
}

/// The cases that `docker cp` documents.
#[test]
fn copies_go_where_docker_puts_them() {
    use Found::{Directory, File, Nothing};
    let cases = [
        ("/a/f", false, "/b/g", Nothing, Ok(("/b", Some("g")))),
        ("/a/f", false, "/b/", Nothing, Err(())),
        ("/a/f", false, "/b/g", File, Ok(("/b", Some("g")))),
        ("/a/f", false, "/b", Directory, Ok(("/b", Some("f")))),
        ("/a/d", true, "/b/e", Nothing, Ok(("/b", Some("e")))),
        ("/a/d/.", true, "/b/e/", Nothing, Ok(("/b", Some("e")))),
        ("/a/d", true, "/b/g", File, Err(())),
        ("/a/d/", true, "/b", Directory, Ok(("/b", Some("d")))),
        ("/a/d/.", true, "/b", Directory, Ok(("/b", None))),
        ("/", true, "b", Directory, Ok(("b", None))),
        ("f", false, "g", Nothing, Ok((".", Some("g")))),
        ("f", false, "/g", Nothing, Ok(("/", Some("g")))),
    ];
    for (source, is_directory, path, there, expected) in cases {
        let found = Target::new(&Source::new(source), is_directory, path, there);
        let found = found.as_ref().map_err(|_why| ());
        let found = found.map(|t| (t.directory.as_str(), t.name.as_deref()));
        assert_eq!(found, expected, "{source} to {path}");
    }
}

#[test]
fn tar_packs_a_name_or_a_content() {
    for (path, above, name, has_top) in [
        ("/a/d", "/a", "d", true),
        ("/a/d/", "/a/d", ".", false),
        ("/a/d/.", "/a/d", ".", false),
        ("/", "/", ".", false),
        ("/f", "/", "f", true),
        ("f", ".", "f", true),
        (".", ".", ".", false),
    ] {
        assert_eq!(parts(&asked(path)), (above, name), "{path}");
        assert_eq!(Source::new(path).has_top, has_top, "{path}");
    }
}
