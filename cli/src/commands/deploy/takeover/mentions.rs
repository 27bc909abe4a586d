//! Finds the volumes of Docker that a script names. A takeover copies them, so the script would go on with old data.

use std::collections::BTreeSet;

use super::schedules::{Script, split_variable, words};

/// `all` may pass the name to the script as an argument.
pub(super) fn names_volume(script: &Script, all: &[Script], volume: &str) -> bool {
    let text = script.text.replace(['"', '\''], "");
    let file = script.path.rsplit('/').next().unwrap_or_default();
    let lines = all.iter().flat_map(|one| one.text.lines());
    let callers = lines.filter(|line| words(line).any(|word| word.ends_with(file)));
    // The path counts, because scripts derive the project's name from their folder.
    let values = callers.chain([&*text]).flat_map(words);
    let values: BTreeSet<&str> = values.chain(script.path.split('/')).collect();
    let mut named = text.split(['\n', ';', '&', '|']).flat_map(references);
    named.any(|reference| may_be(reference, volume, &values))
}

/// The volume whose files are at this path of the host.
pub(super) fn volume_at(path: &str) -> Option<&str> {
    path.split_once("/volumes/")?.1.split('/').next()
}

/// What stands in a command where a volume's name would.
fn references(command: &str) -> Vec<&str> {
    let all: Vec<&str> = words(command).collect();
    let mut found: Vec<&str> = all.iter().filter_map(|word| volume_at(word)).collect();
    for (at, word) in all.iter().enumerate() {
        let rest = &all[at + 1..];
        let next = rest.first().copied().unwrap_or_default();
        match *word {
            "source" | "src" if all.contains(&"--mount") => found.push(next),
            "volume" if at > 0 && all[at - 1].ends_with("docker") => found.extend(rest),
            // Ofelia's labels end in `.volume`.
            _ if *word == "-v" || word.ends_with("volume") => found.extend(source(next)),
            _ => found.extend(word.strip_prefix("-v").and_then(source)),
        }
    }
    found
}

fn source(mount: &str) -> Option<&str> {
    Some(mount.split_once(":/")?.0)
}

/// Whether the reference is the name, if each of its variables has one of these values.
fn may_be(reference: &str, name: &str, values: &BTreeSet<&str>) -> bool {
    let Some((head, tail)) = reference.split_once('$') else {
        return match reference.strip_suffix('*') {
            Some(start) => name.starts_with(start),
            None => reference == name,
        };
    };
    let Some(name) = name.strip_prefix(head) else {
        return false;
    };
    let variable = split_variable(tail);
    let mut rests = values.iter().filter_map(|value| name.strip_prefix(value));
    !matches!(variable.name, "" | "PWD" | "HOME")
        && rests.any(|rest| may_be(variable.after, rest, values))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> bool {
        let cron = Script::new("/etc/cron.d/x", "0 3 * * * root /srv/blog/save.sh pgdata");
        names_volume(
            &Script::new("/srv/blog/save.sh", text),
            &[cron],
            "blog_pgdata",
        )
    }

    #[test]
    fn every_way_to_name_a_volume_counts() {
        for text in [
            "docker run --rm -v blog_pgdata:/d:ro base tar c -C /d . > b.tar",
            "docker run \\\n  --volume=\"blog_pgdata\":/d base",
            "docker run -vblog_pgdata:/d base",
            "docker run --mount type=volume,source=blog_pgdata,target=/d base",
            "docker run --mount src=blog_pgdata,dst=/d base",
            "tar c $(/usr/bin/docker volume inspect -f '{{.Mountpoint}}' blog_pgdata)",
            "restic backup /var/lib/docker/volumes/blog_pgdata/_data",
            "rsync -a /mnt/docker/volumes/blog_* far:",
            "V=blog_pgdata\ndocker run -v \"$V\":/d base",
            "export P=blog; V=\"${P}_pgdata\"\ndocker run -v ${V}:/d base",
            "V=${1:-blog_pgdata}\ndocker run -v $V:/d base",
            "ALL=/var/lib/docker/volumes\ntar c $ALL/blog_pgdata",
            "for v in a blog_pgdata; do\ndocker run -v $v:/d base\ndone",
            "ALL=(a blog_pgdata)\ndocker run -v ${ALL[1]}:/d base",
            "P=$(basename $PWD)\ndocker run -v ${P}_pgdata:/d base",
            "docker run -v blog_$1:/d base",
        ] {
            assert!(names(text), "{text}");
        }
    }

    #[test]
    fn a_like_word_is_no_volume() {
        for text in [
            "# docker run -v blog_pgdata:/d base",
            "docker run -v blog_pgdata2:/d -v /srv/blog_pgdata:/e base",
            "docker run --volumes-from db -v $PWD:/b -v $(pwd):/c base tar cf blog_pgdata /d",
            "TO=/backup\nN=blog_pgdata\ndocker run --volumes-from db -v $TO:/b base tar cf $N /d",
            "P=shop\ndocker run -v ${P}_pgdata:/d base",
            "dunlin volume export blog_pgdata -o b.tar",
            "docker volume prune -f; grep -v blog_pgdata log",
        ] {
            assert!(!names(text), "{text}");
        }
    }
}
