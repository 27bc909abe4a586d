//! A clone of the holder has its id, but another token.

use super::*;

/// When no voter is forgetful any more.
const NOW: u64 = VOTE_MS;

fn holder(token: Option<u64>, now: u64) -> Leases {
    let mut leases = Leases::new(id(0), 1, 0).with_token(token);
    let _ = leases.want([(slot(), vec![id(0), id(1), id(2)])].into(), now);
    leases
}

fn voter(index: u8) -> Leases {
    Leases::new(id(index), 1, 0)
}

/// Passes the messages among `effects` that are meant for `to`, and returns its effects.
fn pass(effects: &[Effect], from: NodeId, to: &mut Leases, now: u64) -> Vec<Effect> {
    let mut answers = Vec::new();
    for effect in effects {
        if let Effect::Send { to: node, message } = effect
            && *node == to.me
        {
            answers.extend(to.handle(from, message.clone(), KnownData::default(), now));
        }
    }
    answers
}

/// Whether the holder may start after one round with these voters.
fn round(holder: &mut Leases, voters: &mut [Leases], now: u64) -> bool {
    let asked = holder.handle_timeout(now);
    for voter in voters {
        let answers = pass(&asked, holder.me, voter, now);
        pass(&answers, voter.me, holder, now);
    }
    holder.bars(&slot(), false, now).is_none()
}

#[test]
fn a_twin_gets_the_votes_only_once_they_have_expired() {
    for (token, after, runs) in [
        (Some(2), 1, false),
        (Some(2), VOTE_MS, true),
        (Some(1), 1, true),
        (None, 1, true),
    ] {
        let (mut voters, now) = ([voter(1), voter(2)], NOW + after);
        assert!(round(&mut holder(Some(1), NOW), &mut voters, NOW));
        let found = round(&mut holder(token, now), &mut voters, now);
        assert_eq!(found, runs, "{token:?} {after}");
    }
}

#[test]
fn a_twin_neither_counts_nor_releases_the_votes_of_the_original() {
    let (mut original, mut clone, mut voter) =
        (holder(Some(1), NOW), holder(Some(2), NOW), voter(1));
    let granted = pass(&original.handle_timeout(NOW), id(0), &mut voter, NOW);
    let _lost = clone.handle_timeout(NOW);
    pass(&granted, id(1), &mut clone, NOW);
    assert!(clone.bars(&slot(), false, NOW).is_some());
    pass(
        &clone.want(BTreeMap::new(), NOW + 1),
        id(0),
        &mut voter,
        NOW + 1,
    );
    assert_eq!(voter.votes[&slot()].token, Some(1));
}

/// Each twin is a voter, so one further vote would be a majority for both.
#[test]
fn the_own_vote_does_not_count_while_a_voter_is_bound_to_a_twin() {
    for order in [[1, 2], [2, 1]] {
        let mut voters = order.map(voter);
        let bound = usize::from(order[0] == 2);
        assert!(round(
            &mut holder(Some(1), NOW),
            &mut voters[bound..=bound],
            NOW
        ));
        let mut clone = holder(Some(2), NOW);
        assert!(!round(&mut clone, &mut voters, NOW));
        assert!(!round(&mut clone, &mut voters, NOW + ASK_MS));
    }
}
