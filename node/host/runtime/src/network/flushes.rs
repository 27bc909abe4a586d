//! Notices at once when a table of Dunlin leaves the packet filter.

use std::io;

use rtnetlink::sys::{AsyncSocket as _, AsyncSocketExt as _, SocketAddr, TokioSocket};

/// `NFNLGRP_NFTABLES`, as a mask of groups.
const CHANGES_OF_TABLES: u32 = 1 << 6;
/// `NFT_MSG_DELTABLE` of `NFNL_SUBSYS_NFTABLES`.
const TABLE_DELETED: u16 = 0x0a02;
const OURS: &[u8] = b"dunlin-";

/// Without a socket it notices nothing, and the periodic review restores the tables.
pub(crate) struct Flushes(Option<TokioSocket>);

impl Flushes {
    pub(crate) fn watch() -> Self {
        let open = || {
            let socket = TokioSocket::new(libc::NETLINK_NETFILTER)?;
            let groups = SocketAddr::new(0, CHANGES_OF_TABLES);
            socket.socket_ref().bind(&groups)?;
            io::Result::Ok(socket)
        };
        Self(open().ok())
    }

    /// Returns when a table may have been deleted, also by this daemon.
    pub(crate) async fn next(&mut self) {
        while let Some(socket) = &self.0 {
            match socket.recv_from_full().await {
                Ok((messages, _)) if deletes_ours(&messages) => return,
                Ok(_other) => {}
                // The kernel has dropped messages.
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => return,
                Err(_broken) => self.0 = None,
            }
        }
        std::future::pending().await
    }
}

fn deletes_ours(mut messages: &[u8]) -> bool {
    while let Some(&[a, b, c, d, e, f]) = messages.first_chunk() {
        let length = (u32::from_ne_bytes([a, b, c, d]) as usize).max(1);
        let length = length.next_multiple_of(4).min(messages.len());
        let (message, rest) = messages.split_at(length);
        if u16::from_ne_bytes([e, f]) == TABLE_DELETED
            && message.windows(OURS.len()).any(|part| part == OURS)
        {
            return true;
        }
        messages = rest;
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(kind: u16, table: &str) -> Vec<u8> {
        let length = 24 + table.len();
        let mut bytes = Vec::from(u32::try_from(length).unwrap().to_ne_bytes());
        bytes.extend(kind.to_ne_bytes());
        bytes.resize(24, 0);
        bytes.extend(table.bytes());
        bytes.resize(length.next_multiple_of(4), 0);
        bytes
    }

    #[test]
    fn only_the_deletion_of_an_own_table_counts() {
        let others = [
            message(TABLE_DELETED, "nat"),
            message(0x0a08, "dunlin-rules"),
        ]
        .concat();
        assert!(!deletes_ours(&others));
        let ours = [others, message(TABLE_DELETED, "dunlin-direct")].concat();
        assert!(deletes_ours(&ours));
        assert!(!deletes_ours(&[0; 40]));
    }
}
