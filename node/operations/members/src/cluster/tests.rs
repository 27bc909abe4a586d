use super::*;

const NOW: Seconds = 1_800_000_000;

fn key() -> SecretKey {
    SecretKey::from_seed([1; 32])
}

fn settle(dir: &Path, ticket: Option<&Ticket>) -> Result<Belonging, ClusterError> {
    Belonging::settle(dir, ticket, &key(), NOW)
}

fn ticket(cluster: u8) -> Ticket {
    Ticket {
        cluster: ClusterId([cluster; 16]),
        labels: Default::default(),
        secret: [2; 16],
        addresses: Vec::new(),
    }
}

#[test]
fn a_founder_is_an_admin_and_stays_in_its_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let first = settle(dir.path(), None).unwrap();
    assert!(first.admin().is_some());
    let second = settle(dir.path(), None).unwrap();
    assert_eq!(second.cluster, first.cluster);
    assert_eq!(cluster_of(dir.path()).unwrap(), Some(first.cluster));
    let refused = settle(dir.path(), Some(&ticket(7))).unwrap_err();
    assert!(matches!(refused, ClusterError::Foreign { .. }), "{refused}");
    assert!(settle(dir.path(), None).is_ok());
}

// docs/operate/security.md: readable key files
#[test]
fn secrets_are_readable_by_their_owner_only() {
    use std::os::unix::fs::PermissionsExt as _;
    let dir = tempfile::tempdir().unwrap();
    settle(dir.path(), None).unwrap();
    for file in [CLUSTER_FILE, ROOT_FILE] {
        let mode = fs::metadata(dir.path().join(file)).unwrap().permissions();
        assert_eq!(mode.mode() & 0o777, 0o600, "{file}");
    }
}

#[test]
fn an_invited_node_waits_to_be_let_in_also_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let invited = settle(dir.path(), Some(&ticket(7))).unwrap();
    assert!(matches!(invited.admission(), Some(Admission::Invited(_))));
    let again = settle(dir.path(), None).unwrap();
    assert!(matches!(again.admission(), Some(Admission::Invited(_))));
    assert!(again.admin().is_none());
}

#[test]
fn a_damaged_file_needs_a_ticket() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join(CLUSTER_FILE), "zz").unwrap();
    assert!(matches!(
        settle(dir.path(), None),
        Err(ClusterError::Damaged(_))
    ));
    assert!(settle(dir.path(), Some(&ticket(7))).is_ok());
}

#[test]
fn a_removed_node_does_not_start() {
    let dir = tempfile::tempdir().unwrap();
    let mut founder = settle(dir.path(), None).unwrap();
    founder.removed = true;
    founder.remember(dir.path()).unwrap();
    let refused = settle(dir.path(), None).unwrap_err();
    assert!(refused.to_string().contains("was removed"), "{refused}");
}

#[test]
fn a_certificate_is_renewed_after_half_of_its_lifetime() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = settle(dir.path(), None).unwrap();
    let half = NOW + dunlin_trust::NODE_SECONDS / 2;
    assert!(!node.renew(half - 1));
    assert!(node.renew(half));
    let member = node.membership.unwrap();
    let verified = member.node.verify_at(&member.root, half).unwrap();
    assert_eq!(verified.not_before, half);
}

#[test]
fn the_root_key_makes_its_host_an_admin_and_is_kept_when_the_host_leaves() {
    let dir = tempfile::tempdir().unwrap();
    let founder = settle(dir.path(), None).unwrap();
    let root = read_root(dir.path()).unwrap().unwrap();
    let path = dir.path().join(CLUSTER_FILE);
    let mut plain = founder.clone();
    plain.membership.as_mut().unwrap().role = None;
    plain.remember(dir.path()).unwrap();
    assert!(settle(dir.path(), None).unwrap().admin().is_some());
    Belonging::forget(dir.path()).unwrap();
    assert!(!path.exists());
    let kept = dir.path().join(format!("root-{}.key", founder.cluster));
    assert!(kept.exists());
    // The root key of another cluster is rejected.
    write_root(dir.path(), &root).unwrap();
    assert!(matches!(
        settle(dir.path(), Some(&ticket(7))),
        Err(ClusterError::BadRoot(_))
    ));
}

#[test]
fn what_was_made_while_the_clock_was_ahead_is_made_anew() {
    let dir = tempfile::tempdir().unwrap();
    let ahead = NOW + dunlin_trust::NODE_SECONDS;
    settle(dir.path(), None).unwrap();
    let mut node = Belonging::settle(dir.path(), None, &key(), ahead).unwrap();
    let is_valid = |node: &Belonging| {
        let member = node.membership.as_ref().unwrap();
        let verified = member.node.verify(&member.root).unwrap();
        verified.check_time(NOW).is_ok()
    };
    assert!(!is_valid(&node));
    assert!(node.renew(NOW), "the clock is right again");
    assert!(is_valid(&node) && !node.renew(NOW));
    // The same applies to an admin certificate on the host with the root key.
    let root = read_root(dir.path()).unwrap().unwrap();
    let member = node.membership.as_mut().unwrap();
    member.role = Some(issue_admin(&root, key().public(), ahead));
    node.remember(dir.path()).unwrap();
    let admin = settle(dir.path(), None).unwrap().admin().unwrap();
    assert!(admin.verified().check_time(NOW).is_ok());
    // Renewal also works while the daemon runs, and happens only once.
    assert!(node.renew_role(dir.path(), NOW) && !node.renew_role(dir.path(), NOW));
    let admin = node.admin().unwrap();
    assert!(admin.verified().check_time(NOW).is_ok());
}

/// A host without a clock battery boots in 1970 until it has synchronised its time.
#[test]
fn what_is_made_in_1970_is_good_once_the_clock_is_set() {
    let dir = tempfile::tempdir().unwrap();
    let founder = Belonging::settle(dir.path(), None, &key(), 100).unwrap();
    let member = founder.membership.as_ref().unwrap();
    for chain in [Some(&member.node), member.role.as_ref()] {
        let verified = chain.unwrap().verify(&member.root).unwrap();
        assert!(verified.check_time(100).is_ok() && verified.check_time(1_800_000_000).is_ok());
    }
    // A member that joined at the correct time and then boots in 1970 is still accepted by the others, and accepts
    // them.
    let mut node = settle(dir.path(), None).unwrap();
    node.renew(NOW);
    node.renew(200);
    let member = node.membership.as_ref().unwrap();
    for at in [200, NOW] {
        assert!(member.node.verify_at(&member.root, at).is_ok(), "{at}");
    }
}

#[test]
fn an_admin_replaces_a_keyring_that_is_not_good_for_long() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = settle(dir.path(), None).unwrap();
    let half = NOW + ADMISSION_SECONDS / 2;
    assert!(!node.outlives_keyring(half - 1));
    // The admin's own certificate expires together with the keyring's, so a new keyring gains nothing.
    assert!(!node.outlives_keyring(half));
    let admin = Belonging::settle(dir.path(), None, &key(), half).unwrap();
    assert!(admin.outlives_keyring(half));
    // A keyring issued while the clock was ahead.
    let ahead = NOW + 3_600;
    let secret = dunlin_trust::KeyringSecret([9; 32]);
    let admin = node.admin().unwrap();
    let early = dunlin_trust::issue_admission(node.cluster, &admin, secret, 2, ahead);
    assert!(node.rotate(early, ahead));
    assert!(!node.outlives_keyring(ahead) && node.outlives_keyring(NOW));
    // A certificate from this keyring cannot start earlier, so the node must not renew in a loop.
    assert!(!node.renew(NOW));
}
