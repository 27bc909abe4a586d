//! Gives the files of an earlier version the present passwords, so that a later edit or deploy of them keeps these too.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use dunlin_compose::{read_variables, write_variables};
use dunlin_state::model::passwords::{Rotation, is_name};

use super::{Content, ENVIRONMENT, File, Kept};

impl Kept {
    fn lines(&self) -> BTreeSet<&str> {
        let texts = self.files.keys().filter_map(|path| self.text(path));
        texts.flat_map(str::lines).map(str::trim).collect()
    }

    /// Returns whether a line had the earlier password. A password such as `postgres` also stands for other things, so
    /// the `present` files show which lines have changed.
    pub fn rotate(&mut self, rotation: &Rotation, present: &Self) -> bool {
        let now = present.lines();
        let changed = |line: &str| {
            if now.contains(line) {
                return None;
            }
            successor(line, rotation, &now).or_else(|| rewritten(line, rotation))
        };
        // A command such as `secret update` changes no file.
        self.replace_lines(changed)
            || self.replace_lines(|line| rewritten(line, rotation))
            || (rotation.earlier.is_empty() && self.set_variables(&rotation.present, present))
    }

    /// Sets the variables that these files use and that have the password in `present`, as the shell would. Returns
    /// whether there is one.
    fn set_variables(&mut self, password: &str, present: &Self) -> bool {
        let is_used = |name: &str| {
            let mut texts = self.compose.iter().filter_map(|path| self.text(path));
            texts.any(|text| text.contains(&format!("${{{name}}}")))
        };
        let variables: BTreeMap<String, String> = present
            .env_files
            .iter()
            .filter_map(|path| read_variables(present.text(path)?).ok())
            .flatten()
            .filter(|(name, value)| value == password && is_used(name))
            .collect();
        if variables.is_empty() {
            return false;
        }
        let path = PathBuf::from(ENVIRONMENT);
        let text = self.text(&path).unwrap_or_default().to_owned() + &write_variables(&variables);
        self.files
            .insert(path.clone(), File::new(text.into_bytes()));
        if self.env_files.last() != Some(&path) {
            self.env_files.push(path);
        }
        true
    }

    fn replace_lines(&mut self, replace: impl Fn(&str) -> Option<String>) -> bool {
        let mut has_changed = false;
        for file in self.files.values_mut() {
            let Content::Text(text) = &mut file.content else {
                continue;
            };
            let lines = text.split_inclusive('\n').map(|line| {
                let Some(new) = replace(line.trim()) else {
                    return line.to_owned();
                };
                has_changed = true;
                line.replacen(line.trim(), &new, 1)
            });
            *text = lines.collect();
        }
        has_changed
    }
}

/// The variable or key that a line sets.
fn name_in(line: &str) -> Option<&str> {
    Some(line.split_once(['=', ':'])?.0)
}

/// The line of the present files that has taken this one's place.
fn successor(line: &str, rotation: &Rotation, now: &BTreeSet<&str>) -> Option<String> {
    let Rotation {
        earlier, present, ..
    } = rotation;
    let each = line.match_indices(earlier.as_str()).map(|(at, _)| {
        let rest = &line[at + earlier.len()..];
        format!("{}{present}{rest}", &line[..at])
    });
    let mut guesses = each.chain([line.replace(earlier, present)]);
    guesses.find(|new| now.contains(new.as_str())).or_else(|| {
        // The present password may need other quotes.
        let name = name_in(line).filter(|name| is_name(name) && line.contains(earlier))?;
        let is_it = |other: &&&str| name_in(other) == Some(name) && other.contains(present);
        now.iter().find(is_it).map(|other| (*other).to_owned())
    })
}

/// The line with the present password, if it has the earlier one where only a password can be.
fn rewritten(line: &str, rotation: &Rotation) -> Option<String> {
    let Rotation {
        earlier, present, ..
    } = rotation;
    if earlier.is_empty() {
        return None;
    }
    let in_url = format!(":{earlier}@");
    if line.contains("://") && line.contains(&in_url) {
        return Some(line.replace(&in_url, &format!(":{present}@")));
    }
    if line == earlier {
        return Some(present.clone());
    }
    let name = name_in(line).filter(|name| is_name(name))?;
    let rest = &line[name.len()..];
    let value = rest[1..].trim().trim_matches(['"', '\'']);
    // Other characters would need the quoting rules of the file's format.
    let is_plain = present
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    (value == earlier && is_plain).then(|| format!("{name}{}", rest.replacen(earlier, present, 1)))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use dunlin_state::model::passwords::Place;

    use super::*;

    fn rotated(earlier: &str, present: &str, password: &str) -> Option<String> {
        let path = Path::new("/.env");
        let rotation = Rotation {
            place: Place::Command,
            earlier: "postgres".to_owned(),
            present: password.to_owned(),
        };
        let mut kept = Kept::of_text(path, earlier);
        let is_found = kept.rotate(&rotation, &Kept::of_text(path, present));
        is_found.then(|| kept.text(path).unwrap().to_owned())
    }

    #[test]
    fn only_the_rotated_password_changes() {
        let earlier = "TAG=1\nUSER=postgres\nX=postgres\nOTHER_PASSWORD=postgres\n  URL: postgres://postgres:postgres@db/a\n";
        let present = "TAG=2\nUSER=postgres\nX=new\nOTHER_PASSWORD=postgres\n  URL: postgres://postgres:new@db/b\n";
        assert_eq!(
            rotated(earlier, present, "new").unwrap(),
            "TAG=1\nUSER=postgres\nX=new\nOTHER_PASSWORD=postgres\n  URL: postgres://postgres:new@db/a\n"
        );
    }

    #[test]
    fn the_present_quotes_are_kept() {
        let new = rotated("DB_PASSWORD=postgres", "DB_PASSWORD='a #b'", "a #b");
        assert_eq!(new.unwrap(), "DB_PASSWORD='a #b'");
    }

    #[test]
    fn a_password_that_no_file_has_changed_is_written_only_where_it_is_certain() {
        let same = |text| rotated(text, text, "new");
        assert_eq!(same("postgres\n").unwrap(), "new\n");
        assert_eq!(same("PW=\"postgres\"").unwrap(), "PW=\"new\"");
        assert_eq!(same("USER=postgres"), None);
    }
}
