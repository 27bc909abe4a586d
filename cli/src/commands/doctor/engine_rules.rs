//! Notices that Docker's own rules are gone from the filter table, as after `iptables -F`.

pub(super) const FOUND: &str = "has lost Docker's rules for its bridges: containers are cut off, or their networks are not kept apart";
pub(super) const FIX: &str =
    "restart Docker, which writes them again, and change the program that has flushed iptables";

/// `filter` and `nat` are the output of `iptables -S` for these tables. A flush of one leaves Docker's chains in the
/// other, which shows that Docker uses iptables here.
pub(super) fn are_lost(filter: &str, nat: &str, exists: impl Fn(&str) -> bool) -> bool {
    if !filter
        .lines()
        .chain(nat.lines())
        .any(|line| line == "-N DOCKER")
    {
        return false;
    }
    let is_entered =
        (filter.lines()).any(|line| line.starts_with("-A FORWARD ") && line.contains("-j DOCKER"));
    // Docker writes the jumps again with a new network, but not the rules of the older ones.
    let masquerading = nat.lines().filter(|line| line.ends_with("-j MASQUERADE"));
    let mut bridges = masquerading
        .filter_map(|line| line.split_once("! -o ")?.1.split(' ').next())
        .filter(|name| (*name == "docker0" || name.starts_with("br-")) && exists(name));
    !is_entered || bridges.any(|name| !filter.contains(&format!("-o {name} ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flush_is_told_from_a_host_without_docker() {
        let nat = "-N DOCKER\n-A POSTROUTING -s 172.26.0.0/22 ! -o br-1 -j MASQUERADE\n";
        let jump = "-N DOCKER\n-A FORWARD -j DOCKER-FORWARD\n";
        let whole = format!("{jump}-A DOCKER-BRIDGE -o br-1 -j DOCKER\n");
        for (filter, nat, exists, expected) in [
            (whole.as_str(), nat, true, false),
            ("-P FORWARD ACCEPT\n", "", true, false),
            ("-P FORWARD DROP\n-N DOCKER\n", "", true, true),
            ("-P FORWARD ACCEPT\n", nat, false, true),
            (jump, nat, true, true),
            (jump, nat, false, false),
        ] {
            assert_eq!(are_lost(filter, nat, |_| exists), expected, "{filter}{nat}");
        }
    }
}
