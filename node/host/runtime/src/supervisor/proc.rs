//! Reads process information from `/proc`.

use std::collections::BTreeMap;

use super::record::ProcessStamp;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stat {
    /// `Z` for a zombie.
    pub(crate) state: u8,
    pub(crate) parent: i32,
    pub(crate) session: i32,
    /// User and system CPU time, in clock ticks.
    pub(crate) cpu_ticks: u64,
    /// CPU time of the children that have exited and been waited for, including their own children.
    pub(crate) children_ticks: u64,
    /// Start in clock ticks since the boot.
    pub(crate) start: u64,
    pub(crate) resident_pages: u64,
}

/// Reads the state of a process. Returns `None` if no process has this PID.
pub(crate) fn stat(pid: i32) -> Option<Stat> {
    parse_stat(&std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
}

/// The second field is the program's name in parentheses and may hold anything, also parentheses.
fn parse_stat(text: &str) -> Option<Stat> {
    let (_, rest) = text.rsplit_once(')')?;
    let fields: Vec<&str> = rest.split_ascii_whitespace().collect();
    // `rest` starts with field 3 of proc(5).
    let number = |field: usize| fields.get(field - 3)?.parse::<u64>().ok();
    Some(Stat {
        state: *fields.first()?.as_bytes().first()?,
        parent: fields.get(4 - 3)?.parse().ok()?,
        session: fields.get(6 - 3)?.parse().ok()?,
        cpu_ticks: number(14)?.saturating_add(number(15)?),
        children_ticks: number(16)?.saturating_add(number(17)?),
        start: number(22)?,
        resident_pages: number(24)?,
    })
}

/// A process and the time of its start; `None` when it is gone.
pub(crate) fn stamp(pid: i32) -> Option<ProcessStamp> {
    stat(pid).map(|stat| ProcessStamp {
        pid,
        start: stat.start,
    })
}

/// Whether this exact process is alive, or an unreaped zombie.
pub(crate) fn is_same(process: ProcessStamp) -> bool {
    stat(process.pid).is_some_and(|stat| stat.start == process.start)
}

/// Whether all threads of a process are stopped or have exited.
pub(crate) fn stands_still(pid: i32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"));
    let stats = threads.into_iter().flatten().filter_map(|thread| {
        let text = std::fs::read_to_string(thread.ok()?.path().join("stat")).ok()?;
        parse_stat(&text)
    });
    stats
        .into_iter()
        .all(|stat| matches!(stat.state, b'T' | b't' | b'Z' | b'X'))
}

/// The living processes of a session that started no earlier than its leader.
pub(crate) fn session_members(leader: ProcessStamp) -> Vec<i32> {
    // A PID is not reused while a session with that id has members. So if the leader's PID now belongs to a later
    // process, the old session is empty.
    if stat(leader.pid).is_some_and(|stat| stat.start != leader.start) {
        return Vec::new();
    }
    all()
        .filter(|(pid, _)| *pid != leader.pid)
        .filter(|(_, stat)| stat.session == leader.pid && stat.start >= leader.start)
        .filter(|(_, stat)| stat.state != b'Z')
        .map(|(pid, _)| pid)
        .collect()
}

/// The child processes of every process on the host, by parent.
pub(crate) fn children() -> BTreeMap<i32, Vec<i32>> {
    let mut children: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for (pid, stat) in all() {
        children.entry(stat.parent).or_default().push(pid);
    }
    children
}

/// The children of each process, and the members of the session that it leads, which include its orphans.
pub(crate) fn offspring() -> BTreeMap<i32, Vec<i32>> {
    let mut offspring: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for (pid, stat) in all() {
        for elder in [stat.parent, stat.session] {
            offspring.entry(elder).or_default().push(pid);
        }
    }
    offspring
}

/// The living processes of the host by session, without the leaders.
pub(crate) fn sessions() -> BTreeMap<i32, Vec<i32>> {
    let mut sessions: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for (pid, stat) in all().filter(|(pid, stat)| stat.session != *pid && stat.state != b'Z') {
        sessions.entry(stat.session).or_default().push(pid);
    }
    sessions
}

fn all() -> impl Iterator<Item = (i32, Stat)> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten();
    let pids = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<i32>().ok());
    pids.filter_map(|pid| Some((pid, stat(pid)?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_full_of_parentheses_shifts_no_field() {
        let text = "42 (a) b (c)) S 1 7 9 0 -1 4194560 1 2 3 4 50 60 7 8 20 0 1 0 12345 1000 77 0";
        let expected = Stat {
            state: b'S',
            parent: 1,
            session: 9,
            cpu_ticks: 110,
            children_ticks: 15,
            start: 12345,
            resident_pages: 77,
        };
        assert_eq!(parse_stat(text), Some(expected));
    }

    #[test]
    fn nonsense_is_no_process() {
        for text in [
            "",
            "1",
            "1 (x",
            "1 (x) S",
            "1 (x) S a b c d e f g h i j k l m n o p q",
        ] {
            assert_eq!(parse_stat(text), None, "{text}");
        }
    }

    #[test]
    fn this_process_is_itself_and_no_later_one() {
        let pid = rustix::process::getpid().as_raw_nonzero().get();
        let stamp = stamp(pid).unwrap();
        assert!(is_same(stamp));
        let later = ProcessStamp {
            start: stamp.start + 1,
            ..stamp
        };
        assert!(!is_same(later));
    }
}
