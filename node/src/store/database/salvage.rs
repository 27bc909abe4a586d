//! Salvages the intact values of a damaged file. Each value has its own checksum.

use bytes::Bytes;
use dunlin_core::io::Write;
use dunlin_core::lease::Memory;
use dunlin_state::model::{Claim, HeldVolume, NodeId};
use redb::{ReadableDatabase as _, ReadableTable as _};
use serde::de::DeserializeOwned;

use super::{CLAIMS, Database, FORGOT, HOLDERS, PARTS, PEERS, VALUES, VOLUMES};

impl Database {
    /// Reads as much as possible of the state that only this node has. The desired state comes from other members.
    pub(in crate::store) fn salvage(&self) -> Vec<Write> {
        let mut whole = Vec::new();
        whole.extend(self.whole::<Vec<Claim>>(CLAIMS).map(Write::Claims));
        whole.extend(self.whole(PEERS).map(Write::Peers));
        whole.extend(self.whole::<Memory>(PARTS).map(Write::Parts));
        if let Some(volumes) = self.whole::<Vec<HeldVolume>>(VOLUMES) {
            let forgot = self.whole::<Option<bool>>(FORGOT).flatten();
            whole.push(Write::Volumes(volumes));
            whole.push(Write::Forgot(forgot.unwrap_or(false)));
        }
        whole.extend(self.whole_holders().unwrap_or_default());
        whole
    }

    pub(super) fn whole<T: DeserializeOwned + Default>(&self, name: &str) -> Option<T> {
        let transaction = self.db.as_ref()?.begin_read().ok()?;
        let values = transaction.open_table(VALUES).ok()?;
        let sealed = values.get(name).ok()?.map(|value| value.value().to_vec());
        self.unseal_json(name, sealed).ok()
    }

    fn whole_holders(&self) -> Option<Vec<Write>> {
        let transaction = self.db.as_ref()?.begin_read().ok()?;
        let holders = transaction.open_table(HOLDERS).ok()?;
        let entries = holders.iter().ok()?.filter_map(|entry| {
            let (node, sealed) = entry.ok()?;
            let node = NodeId::from_bytes(node.value().try_into().ok()?);
            let bytes: Bytes = self.unseal("a register", sealed.value()).ok()?;
            Some(Write::Holder(node, bytes))
        });
        Some(entries.collect())
    }
}
