use dunlin_trust::ClusterId;

use super::*;

fn ticket() -> Ticket {
    Ticket {
        cluster: ClusterId([7; 16]),
        labels: Default::default(),
        secret: [8; 16],
        addresses: vec![([10, 0, 0, 1], 7400).into()],
    }
}

/// A data directory with cluster files, node files and a planned switch to another cluster.
fn planned() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for name in ["cluster", "state.redb", "node.key", "boot"] {
        fs::write(dir.path().join(name), name).unwrap();
    }
    fs::create_dir(dir.path().join("volumes")).unwrap();
    plan(dir.path(), &ticket()).unwrap();
    dir
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<String> = names.collect();
    names.sort();
    names
}

#[test]
fn a_node_without_a_plan_stays_in_its_cluster() {
    let dir = tempfile::tempdir().unwrap();

    assert_eq!(prepare(dir.path()).unwrap(), None);
}

#[test]
fn what_was_put_aside_comes_back_when_the_other_cluster_refuses() {
    let dir = planned();

    // Twice, as after a crash.
    for _ in 0..2 {
        assert_eq!(prepare(dir.path()).unwrap(), Some(ticket().to_string()));
        assert_eq!(names(dir.path()), ["boot", "join", "node.key", "volumes"]);
    }
    fs::write(dir.path().join("cluster"), "another").unwrap();
    fs::write(dir.path().join("secret-keys.json"), "another's").unwrap();
    let error = "the ticket expired";
    go_back(dir.path(), &error).unwrap();
    let all = [
        "boot",
        "cluster",
        "join",
        "node.key",
        "state.redb",
        "volumes",
    ];
    assert_eq!(names(dir.path()), all);
    assert_eq!(
        fs::read_to_string(dir.path().join("cluster")).unwrap(),
        "cluster"
    );
    assert!(failure(dir.path()).is_some_and(|why| why.contains("the ticket expired")));
    assert!(!is_planned(dir.path()));
    plan(dir.path(), &ticket()).unwrap();
    assert_eq!(failure(dir.path()), None, "a new attempt forgets the old");
}

#[test]
fn nothing_of_the_cluster_before_is_left_in_the_end() {
    let dir = planned();
    prepare(dir.path()).unwrap();
    finish(&dir.path().join(FOLDER)).unwrap();
    assert_eq!(names(&dir.path().join(FOLDER)), [""; 0]);
}
