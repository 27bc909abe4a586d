//! Adds to a checkout what the developer's folder has and git does not: sealed files, and a Compose file for a lone Dockerfile.

use std::path::{Path, PathBuf};
use std::{fs, io};

use data_encoding::BASE64;
use dunlin_state::model::GitSource;
use serde_json::{Map, json};

use super::records::Secrets;
use crate::projects::unfetched::Unfetched;

pub(super) const COMPOSE_FILES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yml",
    "docker-compose.yaml",
];

/// Deletes the files when the deploy has ended.
#[derive(Default)]
pub(super) struct Overlay(Vec<PathBuf>);

impl Drop for Overlay {
    fn drop(&mut self) {
        self.0.iter().for_each(|file| drop(fs::remove_file(file)));
    }
}

/// A path in the tree that no link of the commit leads elsewhere.
fn within(tree: &Path, path: &Path) -> io::Result<PathBuf> {
    match path.ancestors().any(|above| tree.join(above).is_symlink()) {
        true => Err(io::Error::other("the commit has a link there")),
        false => Ok(tree.join(path)),
    }
}

impl Overlay {
    pub(super) fn lay(
        tree: &Path,
        source: &GitSource,
        secrets: &Secrets,
        unfetched: &mut Unfetched,
    ) -> Result<Self, String> {
        let mut overlay = Self::default();
        for (path, content) in &secrets.files {
            BASE64
                .decode(content.as_bytes())
                .map_err(io::Error::other)
                .and_then(|content| overlay.write(tree, path.as_ref(), &content))
                .map_err(|error| {
                    format!("cannot lay the sealed file {path} over the commit: {error}")
                })?;
            unfetched.replace(path.as_ref());
        }
        if !source.http.is_empty() {
            let folder = Path::new(&source.path);
            compose(tree, folder, &source.http, secrets)
                .and_then(|text| {
                    overlay.write(tree, &folder.join(COMPOSE_FILES[0]), text.as_bytes())
                })
                .map_err(|error| {
                    format!(
                        "cannot deploy ./{} as a lone Dockerfile: {error}",
                        source.path
                    )
                })?;
        }
        Ok(overlay)
    }

    fn write(&mut self, tree: &Path, path: &Path, content: &[u8]) -> io::Result<()> {
        if path.is_absolute() || path.iter().any(|part| part == "..") {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let file = within(tree, path)?;
        fs::create_dir_all(file.parent().unwrap_or(tree))?;
        // The layer of an earlier commit may have a hard link to it.
        let _absent = fs::remove_file(&file);
        self.0.push(file.clone());
        fs::write(file, content)
    }
}

fn compose(tree: &Path, folder: &Path, http: &str, secrets: &Secrets) -> io::Result<String> {
    if let Some(name) = COMPOSE_FILES
        .iter()
        .find(|name| tree.join(folder).join(name).exists())
    {
        return Err(io::Error::other(format!(
            "there is {name}; write the name into its 'x-dunlin.http', and remove it here with --http="
        )));
    }
    let recipe = fs::File::open(within(tree, &folder.join("Dockerfile"))?)?;
    let recipe = io::read_to_string(io::Read::take(recipe, 1 << 20))
        .unwrap_or_default()
        .to_ascii_uppercase();

    let http = if http.contains(':') {
        http.to_owned()
    } else {
        let port: u16 = exposed(&recipe)
            .unwrap_or("80")
            .parse()
            .map_err(|_no_number| {
                io::Error::other(format!(
                    "its EXPOSE is no plain number; name the port with --http {http}:PORT"
                ))
            })?;
        format!("{http}:{port}")
    };
    let names = secrets
        .variables
        .keys()
        .map(String::as_str)
        .chain(["SOURCE_COMMIT"]);
    let variables =
        Map::from_iter(names.map(|name| (name.to_owned(), json!(format!("${{{name}}}")))));
    let declared = variables
        .clone()
        .into_iter()
        .filter(|(name, _)| recipe.contains(&format!("ARG {}", name.to_ascii_uppercase())));
    let web = json!({"build": {"context": ".", "args": Map::from_iter(declared)}, "environment": variables, "x-dunlin": {"http": http}});
    Ok(format!("{:#}\n", json!({"services": {"web": web}})))
}

/// The first port that the last stage exposes, or else the stage on which it builds. The text is in upper case.
fn exposed(recipe: &str) -> Option<&str> {
    let mut stages: Vec<(&str, Option<&str>)> = Vec::new();
    let mut has_own = false;
    for line in recipe.trim_start_matches('\u{feff}').lines() {
        let mut words = line
            .split_whitespace()
            .filter(|word| !word.starts_with("--"));
        match (words.next(), words.next()) {
            (Some("FROM"), Some(base)) => {
                let inherited = stages
                    .iter()
                    .rev()
                    .take(100)
                    .find(|(name, _)| *name == base)
                    .and_then(|(_, port)| *port);
                stages.push((words.nth(1).unwrap_or_default(), inherited));
                has_own = false;
            }
            (Some("EXPOSE"), Some(port)) if !has_own => {
                stages.last_mut()?.1 = port.split('/').next();
                has_own = true;
            }
            _ => {}
        }
    }
    stages.last()?.1
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_stage_inherits_the_port_of_its_base() {
        let base = "FROM --PLATFORM=X NODE AS BASE\r\nEXPOSE\t3000/TCP 9229\r\n";
        for (rest, port) in [
            ("", Some("3000")),
            ("FROM BASE", Some("3000")),
            ("FROM BASE\nEXPOSE 1\nEXPOSE 2", Some("1")),
            ("FROM NGINX", None),
        ] {
            assert_eq!(super::exposed(&format!("{base}{rest}")), port, "{rest}");
        }
    }
}
