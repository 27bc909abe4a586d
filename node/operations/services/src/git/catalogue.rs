//! Templates of projects: the built-in ones, and the folders of a repository that an admin has named.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io};

use dunlin_api::{Catalogue, ProjectEdit, Template, TemplateVariable, op};
use dunlin_base::{Answer, Call};
use dunlin_compose::read_variables;
use dunlin_state::desired::{Command, Setting, TrustCommand};
use dunlin_state::model::{GitSource, is_file_name};

use super::overlay::COMPOSE_FILES;
use super::records::Secrets;
use super::repository::LocalCopy;
use super::{DEFAULT_POLL_MS, attempt, refused};
use crate::Services;
use crate::projects::unfetched::Unfetched;

const FRESH: Duration = Duration::from_secs(60);
const PATIENCE: Duration = Duration::from_secs(8);
const MAX_TEMPLATES: usize = 500;
/// Bytes of one template, with its paths.
const MAX_BYTES: u64 = 32 << 10;
const EXAMPLE: &str = ".env.example";

macro_rules! built_in {
    ($($name:literal),*) => {
        [$((
            $name,
            include_str!(concat!("../../templates/", $name, "/compose.yaml")),
            include_str!(concat!("../../templates/", $name, "/.env.example")),
        )),*]
    };
}

pub(super) type Cache = tokio::sync::Mutex<Option<(Instant, Catalogue)>>;

pub async fn list(context: &Services, _call: Call<op::Templates>) -> Answer<Catalogue> {
    let url = context
        .engine
        .ask(|engine| engine.desired().trust.settings.catalogue().to_owned())
        .await?;
    let mut cache = context.git.catalogue.lock().await;
    let known = cache.clone().filter(|(_, known)| known.url == url);
    if let Some((_, fresh)) = known.as_ref().filter(|(at, _)| at.elapsed() < FRESH) {
        return Ok(completed(fresh.clone()));
    }
    let fetched = tokio::time::timeout(PATIENCE, fetch(context, &url))
        .await
        .unwrap_or_else(|_elapsed| Err(refused(format!("{url} does not answer in time"))));
    let found = fetched.unwrap_or_else(|failure| Catalogue {
        url,
        faults: vec![failure.0.message],
        ..known.map(|(_, known)| known).unwrap_or_default()
    });
    *cache = Some((Instant::now(), found.clone()));
    Ok(completed(found))
}

pub async fn set(context: &Services, call: Call<op::SetCatalogue>) -> Answer<Catalogue> {
    let (url, mut cache) = (call.body.url, context.git.catalogue.lock().await);
    let found = fetch(context, &url).await?;
    if !url.is_empty() && found.templates.is_empty() {
        return Err(refused(
            found
                .faults
                .first()
                .cloned()
                .unwrap_or(format!("{url} has no folder with a Compose file")),
        ));
    }
    context
        .engine
        .propose(
            &call.caller,
            vec![Command::Trust(TrustCommand::Set(Setting::Catalogue(url)))],
        )
        .await?;
    *cache = Some((Instant::now(), found.clone()));
    Ok(completed(found))
}

/// The files of a new project with these values, and the values that were generated.
pub fn filled_in(
    template: &Template,
    given: &BTreeMap<&str, &str>,
) -> Answer<(ProjectEdit, Vec<(String, String)>)> {
    let (mut values, mut generated) = (BTreeMap::new(), Vec::new());
    for TemplateVariable {
        name,
        value,
        generated: is_secret,
        ..
    } in &template.variables
    {
        let mut value = given
            .get(name.as_str())
            .filter(|given| !given.is_empty())
            .map_or_else(|| value.clone(), ToString::to_string);
        if *is_secret && value.is_empty() {
            let mut bytes = [0; 16];
            getrandom::fill(&mut bytes).map_err(refused)?;
            value = data_encoding::HEXLOWER.encode(&bytes);
            generated.push((name.clone(), value.clone()));
        }
        values.insert(name.clone(), value);
    }
    let files = template.files.clone().into_iter().chain([(
        ProjectEdit::VARIABLES.to_owned(),
        dunlin_compose::write_variables(&values),
    )]);
    Ok((
        ProjectEdit {
            files: files.map(|(name, text)| (name, Some(text))).collect(),
            ..ProjectEdit::default()
        },
        generated,
    ))
}

/// Adds the built-in templates whose names are free.
fn completed(mut catalogue: Catalogue) -> Catalogue {
    for (name, compose, example) in built_in!("mariadb", "postgresql", "redis") {
        catalogue.templates.extend(template(
            name,
            [(ProjectEdit::COMPOSE, compose), (EXAMPLE, example)]
                .map(|(name, text)| (name.to_owned(), text.to_owned()))
                .into(),
        ));
    }
    catalogue
        .templates
        .sort_by(|one, other| one.name.cmp(&other.name));
    catalogue
        .templates
        .dedup_by(|later, first| later.name == first.name);
    catalogue
}

async fn fetch(context: &Services, url: &str) -> Answer<Catalogue> {
    if url.is_empty() {
        return Ok(Catalogue::default());
    }
    let (source, secrets, reach) = (
        GitSource {
            url: url.to_owned(),
            every_ms: DEFAULT_POLL_MS,
            ..GitSource::default()
        },
        Secrets::default(),
        attempt::outside(context, Default::default()).await?,
    );
    let fetched = Box::pin(async {
        let copy = LocalCopy::open(
            &context.info.data_dir.join("catalogue"),
            (&source, &secrets),
            "",
            None,
        )
        .await?;
        copy.check_out(
            &copy.fetch().await.map_err(|failure| failure.0.message)?,
            &reach,
            &Default::default(),
        )
        .await
    });
    let (tree, unfetched) = fetched
        .await
        .map_err(|why| refused(format!("cannot fetch the catalogue: {why}")))?;
    let found = tokio::task::spawn_blocking(move || read(&tree, &unfetched))
        .await
        .map_err(refused)?
        .map_err(refused)?;
    Ok(Catalogue {
        url: source.url,
        ..found
    })
}

fn read(tree: &Path, unfetched: &Unfetched) -> io::Result<Catalogue> {
    let mut found = Catalogue::default();
    let folders = tree.read_dir()?.flatten().filter(|entry| {
        entry.file_type().is_ok_and(|kind| kind.is_dir())
            && COMPOSE_FILES
                .iter()
                .any(|name| entry.path().join(name).symlink_metadata().is_ok())
    });
    for name in folders
        .filter_map(|entry| entry.file_name().into_string().ok())
        .filter(|name| is_file_name(name))
        .take(MAX_TEMPLATES)
    {
        let files = unfetched.below(name.as_ref(), "").map_or_else(
            || files(&tree.join(&name)).map_err(|error| error.to_string()),
            Err,
        );
        match files.and_then(|files| template(&name, files)) {
            Ok(one) => found.templates.push(one),
            Err(why) => found
                .faults
                .push(format!("the template {name} is left out: {why}")),
        }
    }
    Ok(found)
}

fn files(top: &Path) -> io::Result<BTreeMap<String, String>> {
    let (mut open, mut files, mut bytes) = (vec![top.to_owned()], BTreeMap::new(), 0);
    while let Some(path) = open.pop() {
        let (found, name) = (
            path.symlink_metadata()?,
            path.strip_prefix(top)
                .map_err(io::Error::other)?
                .display()
                .to_string(),
        );
        if found.is_dir() {
            open.extend(path.read_dir()?.flatten().map(|entry| entry.path()));
            continue;
        }
        if name.starts_with("README") || name.starts_with("logo.") {
            continue;
        }
        bytes += found.len() + name.len() as u64;
        if !found.is_file() || bytes > MAX_BYTES {
            return Err(io::Error::other("it has a link, or more than 32 KiB"));
        }
        let text = fs::read_to_string(&path)
            .map_err(|error| io::Error::other(format!("{name}: {error}")))?;
        files.insert(name, text);
    }
    Ok(files)
}

fn template(name: &str, mut files: BTreeMap<String, String>) -> Result<Template, String> {
    let compose = COMPOSE_FILES
        .iter()
        .find_map(|name| files.remove(*name))
        .ok_or("it has no Compose file")?;
    let comment = |line: &str| line.strip_prefix('#').unwrap_or_default().trim().to_owned();
    let description = comment(
        compose
            .trim_start_matches('\u{feff}')
            .lines()
            .next()
            .unwrap_or_default(),
    );
    files.insert(ProjectEdit::COMPOSE.to_owned(), compose);
    let example = files
        .remove(EXAMPLE)
        .or(files.remove(ProjectEdit::VARIABLES))
        .unwrap_or_default();
    let (mut variables, mut above) = (Vec::new(), "");
    for line in example.trim_start_matches('\u{feff}').lines() {
        variables.extend(read_variables(line)?.into_iter().map(|(name, value)| {
            TemplateVariable {
                generated: value.is_empty()
                    && ["PASSWORD", "SECRET"]
                        .iter()
                        .any(|word| name.contains(word)),
                name,
                value,
                description: comment(above),
            }
        }));
        above = line;
    }
    Ok(Template {
        name: name.to_owned(),
        description,
        variables,
        files,
    })
}

#[cfg(test)]
mod tests {
    use dunlin_compose::{Asked, load_from};
    use dunlin_deploy::Kept;

    use super::*;

    #[test]
    fn each_built_in_template_has_a_password_a_health_check_and_a_backup() {
        let all = completed(Catalogue::default()).templates;
        assert_eq!(all.len(), 3);
        for one in all {
            let kept = Kept::of_text(
                Path::new("/p/compose.yaml"),
                &one.files[ProjectEdit::COMPOSE],
            );
            let values = one
                .variables
                .iter()
                .map(|variable| (variable.name.clone(), "x".to_owned()))
                .collect();
            let project =
                load_from(&kept.files(), &kept.compose, &Asked::default(), &values).unwrap();
            assert!(project.warnings.is_empty(), "{:?}", project.warnings);
            assert_eq!(project.services[0].spec.policy.backups.len(), 1);
            assert!(
                one.files[ProjectEdit::COMPOSE].contains("healthcheck")
                    && one.variables.iter().any(|variable| variable.generated)
            );
        }
    }
}
