//! Builds and applies single changes at a cost that depends on their size, not on the document's.
//!
//! A local change takes effect only once it is on disk, but an automerge transaction applies it immediately. So this
//! module derives the same change from the document without applying it, using the current operations at its keys and
//! the heads of the history. One change among thousands of services thus needs no copy of the document.
//!
//! Automerge walks the whole document to apply a remote change, but not for a transaction. A change that follows all
//! others, as most do, equals the change that its author's transaction would write here, so it is applied as a
//! transaction.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use automerge::legacy::{Key, ObjectId, Op, OpId, OpType};
use automerge::transaction::CommitOptions;
use automerge::{ActorId, Change, ChangeHash, ExpandedChange, ObjId, ROOT, ReadDoc, ScalarValue};
use bytes::Bytes;

use super::{Engine, EngineFault, Incoming, MANY_OPERATIONS, contained, put, refused};

impl Engine {
    /// The change that writes these keys, encoded.
    pub(in super::super) fn compose(
        &self,
        writes: &BTreeMap<String, Bytes>,
        wall_ms: u64,
    ) -> Result<Bytes, EngineFault> {
        let seconds = i64::try_from(wall_ms / 1000).unwrap_or(i64::MAX);
        let change = self.next_change(self.am.get_actor(), writes, seconds)?;
        Ok(Bytes::copy_from_slice(change.raw_bytes()))
    }

    /// The change that a transaction of this actor would write.
    fn next_change(
        &self,
        actor: &ActorId,
        writes: &BTreeMap<String, Bytes>,
        seconds: i64,
    ) -> Result<Change, EngineFault> {
        let operations = writes.iter().map(|(key, value)| {
            let put = OpType::Put(ScalarValue::Bytes(value.to_vec()));
            Ok(Op {
                action: put,
                obj: ObjectId::Root,
                key: Key::Map(key.as_str().into()),
                pred: self.visible(key)?.into(),
                insert: false,
            })
        });
        let operations = operations.collect::<Result<Vec<Op>, EngineFault>>()?;
        let start_op = NonZeroU64::MIN.saturating_add(self.max_op());
        let mut deps: Vec<ChangeHash> = self.am.get_heads();
        // Automerge lists an actor's own last change as a dependency even if other changes have followed it.
        let last = self.last_of(actor_bytes(actor)).map(ChangeHash);
        deps.extend(last.filter(|last| !deps.contains(last)));
        deps.sort_unstable();
        let change = ExpandedChange {
            operations,
            actor_id: actor.clone(),
            hash: None,
            seq: self.next_seq(actor_bytes(actor)),
            start_op,
            time: seconds,
            message: None,
            deps,
            extra_bytes: Vec::new(),
            author: None,
        };
        contained(move || Ok(Change::from(change)))
    }

    /// Whether a change is byte for byte the one that a transaction of its author would write here.
    pub(in super::super) fn is_next(&self, change: &Incoming) -> bool {
        let follows = change.start_op == self.max_op().saturating_add(1)
            && change.keys.len() <= MANY_OPERATIONS
            && change.keys.is_sorted_by(|a, b| a < b);
        // A transaction skips a put of a value that is already there.
        let is_new = |(key, value): (&str, &Bytes)| !self.values(key).contains(value);
        if !follows || !change.writes().all(is_new) {
            return false;
        }
        let author = ActorId::from(change.actor.as_slice());
        let same = self.next_change(&author, &written(change), change.change.timestamp());
        same.is_ok_and(|same| same.hash().0 == change.hash)
    }

    /// Applies a change that [`Self::is_next`] accepts, as a transaction of its author.
    pub(super) fn write_next(&mut self, change: &Incoming) -> Result<(), EngineFault> {
        let am = &mut self.am;
        contained(|| {
            let own = am.get_actor().clone();
            am.set_actor(ActorId::from(change.actor.as_slice()));
            let mut tx = am.transaction();
            for (key, value) in change.writes() {
                put(&mut tx, key, value)?;
            }
            let options = CommitOptions::default().with_time(change.change.timestamp());
            let (hash, _) = tx.commit_with(options);
            am.set_actor(own);
            match hash {
                Some(hash) if hash.0 == change.hash => Ok(()),
                Some(_) | None => Err(EngineFault::Foreign("it was written as another change")),
            }
        })
    }

    /// The operations that hold a key's current values, which a new operation replaces.
    fn visible(&self, key: &str) -> Result<Vec<OpId>, EngineFault> {
        let values = self.am.get_all(ROOT, key).map_err(refused)?;
        let ids = values.into_iter().filter_map(|(_, id)| match id {
            ObjId::Root => None,
            ObjId::Id(counter, actor, _) => Some(OpId(counter, actor)),
        });
        Ok(ids.collect())
    }
}

fn written(change: &Incoming) -> BTreeMap<String, Bytes> {
    let writes = change.writes();
    writes.map(|(k, v)| (k.to_owned(), v.clone())).collect()
}

fn actor_bytes(actor: &ActorId) -> &[u8] {
    actor.as_ref()
}
