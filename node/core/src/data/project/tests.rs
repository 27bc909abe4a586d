use super::*;

fn part(volume: &str, name: &str, mounts: &[&str]) -> Part {
    Part {
        volume: volume.parse().unwrap(),
        name: name.to_owned(),
        mounts: mounts.iter().map(|&place| place.to_owned()).collect(),
        lineage: None,
    }
}

#[test]
fn names_pair_first_and_mounts_pair_only_what_has_no_name_of_the_file() {
    let from = vec![
        part("a/a_pg17", "pg17", &[]),
        part("a/a_uploads", "uploads", &[]),
        part("a/mail-live", "mail-live", &["mail:/data"]),
        part("a/host-folder.a.x", "host-folder.x", &["web:/one"]),
        part("a/host-folder.a.y", "host-folder.y", &["web:/two"]),
        part("a/host-file.a.db", "host-file.db", &["web:/db"]),
    ];
    let to = vec![
        part("b/b_pg15", "pg15", &[]),
        part("b/b_uploads", "uploads", &[]),
        part("b/mail-test", "mail-test", &["mail:/data"]),
        part("b/host-folder.b.y", "host-folder.y", &["web:/one"]),
        part("b/host-folder.b.db", "host-folder.db", &["web:/db"]),
    ];
    let pairing = Pairing::of(from, to);
    let pairs = pairing.pairs.iter();
    let pairs: Vec<_> = pairs
        .map(|pair| format!("{} {}", pair.from.name, pair.to.name))
        .collect();
    let expected = [
        "uploads uploads",
        "host-folder.y host-folder.y",
        "mail-live mail-test",
    ];
    assert_eq!(pairs, expected);
    let names =
        |parts: &[Part]| -> Vec<String> { parts.iter().map(|part| part.name.clone()).collect() };
    assert_eq!(
        names(&pairing.uncopied),
        ["pg17", "host-folder.x", "host-file.db"]
    );
    assert_eq!(names(&pairing.unchanged), ["pg15", "host-folder.db"]);
}
