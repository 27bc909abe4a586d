use proptest::prelude::*;

use super::*;

fn key(n: u8) -> SealKey {
    SealKey::new(&[n; 32])
}

fn sealer(n: u8, boot: u64) -> Sealer {
    Sealer::new(SecretKey::from_seed([n; 32]), boot)
}

fn pairs(n: u8) -> Pairs {
    Pairs::new(SecretKey::from_seed([n; 32]))
}

/// Opens a datagram as member 2, with no state about any sender.
fn open(key: &SealKey, sealed: &[u8]) -> Result<(PublicKey, Bytes), OpenError> {
    open_by(&mut Opener::default(), key, sealed)
}

fn open_by(
    opener: &mut Opener,
    key: &SealKey,
    sealed: &[u8],
) -> Result<(PublicKey, Bytes), OpenError> {
    let opened = opener.open(key, &mut pairs(2), sealed)?;
    Ok((opened.sender, opened.text))
}

/// Seals with the pairwise key of members `from` and `to`.
fn seal_to(from: &mut Sealer, to: u8, plain: &[u8]) -> Vec<u8> {
    let address = ([10, 0, 0, to], 7400).into();
    let now = tokio::time::Instant::now();
    let mut known = Pairs::new(from.me.clone());
    let to = SecretKey::from_seed([to; 32]).public();
    known.heard(address, to, true, now);
    let pair = known.at(address, now).unwrap();
    from.seal_to(&key(1), &pair, plain).unwrap()
}

#[test]
fn the_largest_plain_text_fits_and_a_longer_one_is_refused() {
    let plain = [9; MAX_PLAIN];
    let mut sealer = sealer(1, 1);
    let sealed = sealer.seal(&key(1), &plain).unwrap();
    assert_eq!(sealed.len(), MAX_SEALED);
    let (sender, opened) = open(&key(1), &sealed).unwrap();
    assert_eq!((sender, &opened[..]), (sealer.sender, &plain[..]));
    let refused = sealer.seal(&key(1), &[0; MAX_PLAIN + 1]);
    assert_eq!(refused, Err(SealError::TooLong(MAX_PLAIN + 1)));
}

#[test]
fn lengths_that_cannot_be_ours_are_refused_before_any_work() {
    for len in [0, 1, OVERHEAD - 1, MAX_SEALED + 1, 65_507] {
        let refused = open(&key(1), &vec![SIGNED; len]);
        assert_eq!(refused, Err(OpenError::Length(len)));
    }
}

#[test]
fn another_keys_and_another_versions_datagrams_are_refused() {
    let mut sealed = sealer(1, 1).seal(&key(2), b"hello").unwrap();
    assert_eq!(open(&key(1), &sealed), Err(OpenError::UnknownKey));
    sealed[0] = 9;
    assert_eq!(open(&key(2), &sealed), Err(OpenError::Version(9)));
}

// docs/operate/security.md: replay and rollback
#[test]
fn each_datagram_is_taken_once_in_any_order_within_the_window() {
    let (mut sealer, mut opener) = (sealer(1, 7), Opener::default());
    let sealed: Vec<_> = (0..200)
        .map(|_| sealer.seal(&key(1), b"x").unwrap())
        .collect();
    for index in [100, 99, 101, 150, 60, 199] {
        assert!(
            open_by(&mut opener, &key(1), &sealed[index]).is_ok(),
            "{index}"
        );
        let again = open_by(&mut opener, &key(1), &sealed[index]);
        assert_eq!(again, Err(OpenError::Replayed), "{index}");
    }
    let old = open_by(&mut opener, &key(1), &sealed[199 - WINDOW as usize]);
    assert_eq!(old, Err(OpenError::Replayed));
}

// docs/operate/security.md: replay and rollback
#[test]
fn an_earlier_epoch_is_over_once_the_next_was_heard() {
    let mut opener = Opener::default();
    let (old, new) = (
        sealer(1, 7).seal(&key(1), b"old").unwrap(),
        sealer(1, 8).seal(&key(1), b"new").unwrap(),
    );
    assert!(open_by(&mut opener, &key(1), &new).is_ok());
    assert_eq!(
        open_by(&mut opener, &key(1), &old),
        Err(OpenError::Replayed)
    );
}

// docs/operate/security.md: one member forges for all
#[test]
fn a_member_cannot_speak_in_anothers_name() {
    let victim = SecretKey::from_seed([2; 32]).public();
    let mut liar = sealer(1, 1);
    liar.sender = victim;
    let sealed = liar.seal(&key(1), b"I am leaving").unwrap();
    assert_eq!(open(&key(1), &sealed), Err(OpenError::Impersonated(victim)));
    // And it does not use up the victim's numbers.
    let mut opener = Opener::default();
    assert!(open_by(&mut opener, &key(1), &sealed).is_err());
    let honest = sealer(2, 1).seal(&key(1), b"I am here").unwrap();
    assert!(open_by(&mut opener, &key(1), &honest).is_ok());
}

#[test]
fn what_two_members_say_to_each_other_needs_no_signature() {
    let mut sealer = sealer(1, 1);
    let sealed = seal_to(&mut sealer, 2, b"hello");
    let signed = sealer.seal(&key(1), b"hello").unwrap();
    assert_eq!(signed.len() - sealed.len(), SIGNATURE - HASH);
    let mut opener = Opener::default();
    let opened = opener.open(&key(1), &mut pairs(2), &sealed).unwrap();
    assert_eq!(
        (opened.sender, &opened.text[..]),
        (sealer.sender, &b"hello"[..])
    );
    assert!(opened.knows_pairs);
    let again = open_by(&mut opener, &key(1), &sealed);
    assert_eq!(again, Err(OpenError::Replayed));
}

#[test]
fn what_is_for_one_member_proves_nothing_to_another() {
    let mut sealer = sealer(1, 1);
    let sealed = seal_to(&mut sealer, 3, b"hello");
    assert_eq!(
        open(&key(1), &sealed),
        Err(OpenError::Impersonated(sealer.sender))
    );
}

/// The key is the same in both directions: the receiver could send it back.
#[test]
fn a_member_cannot_use_a_shared_key_in_the_others_name() {
    let mut liar = sealer(3, 1);
    let victim = SecretKey::from_seed([1; 32]).public();
    liar.sender = victim;
    let sealed = seal_to(&mut liar, 2, b"I am leaving");
    assert_eq!(open(&key(1), &sealed), Err(OpenError::Impersonated(victim)));
    let mut me = sealer(2, 1);
    let mine = seal_to(&mut me, 1, b"hello");
    let mut opener = Opener::default();
    assert!(opener.open(&key(1), &mut pairs(1), &mine).is_ok());
    me.sender = victim;
    let reflected = seal_to(&mut me, 1, b"hello");
    let back = opener.open(&key(1), &mut pairs(1), &reflected);
    assert_eq!(back, Err(OpenError::Impersonated(victim)));
}

#[test]
fn the_memory_for_senders_is_bounded() {
    let mut opener = Opener::default();
    let window = advance(None, 1, 1).unwrap();
    for n in 0..MAX_SENDERS + 100 {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&n.to_be_bytes());
        opener.remember(PublicKey(key), window);
    }
    assert_eq!(opener.senders.len(), MAX_SENDERS);
}

proptest! {
    #[test]
    fn what_is_sealed_opens(plain in proptest::collection::vec(any::<u8>(), 0..=MAX_PLAIN)) {
        let sealed = sealer(1, 1).seal(&key(1), &plain).unwrap();
        prop_assert_eq!(sealed.len(), plain.len() + OVERHEAD);
        prop_assert_eq!(open(&key(1), &sealed).unwrap().1, plain);
    }

    #[test]
    fn any_changed_bit_is_noticed(plain in proptest::collection::vec(any::<u8>(), 0..200), at: prop::sample::Index, bit in 0u8..8) {
        let mut sealed = sealer(1, 1).seal(&key(1), &plain).unwrap();
        let at = at.index(sealed.len());
        sealed[at] ^= 1 << bit;
        prop_assert!(open(&key(1), &sealed).is_err());
    }

    #[test]
    fn any_truncation_is_noticed(plain in proptest::collection::vec(any::<u8>(), 0..200), keep: prop::sample::Index) {
        let sealed = sealer(1, 1).seal(&key(1), &plain).unwrap();
        prop_assert!(open(&key(1), &sealed[..keep.index(sealed.len())]).is_err());
    }

    #[test]
    fn any_changed_bit_is_noticed_without_a_signature(plain in proptest::collection::vec(any::<u8>(), 0..200), at: prop::sample::Index, bit in 0u8..8) {
        let mut sealed = seal_to(&mut sealer(1, 1), 2, &plain);
        prop_assert_eq!(open(&key(1), &sealed).unwrap().1, plain);
        let at = at.index(sealed.len());
        sealed[at] ^= 1 << bit;
        prop_assert!(open(&key(1), &sealed).is_err());
    }

    #[test]
    fn noise_is_refused(noise in proptest::collection::vec(any::<u8>(), 0..1_400)) {
        prop_assert!(open(&key(1), &noise).is_err());
    }
}
