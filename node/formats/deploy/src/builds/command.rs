//! The `docker` commands that build a project's images, on a user's machine or on a node.

use dunlin_compose::{Build, CONTEXT_OF_SERVICE, Project};
use dunlin_state::model::Ulimit;

use super::name_of;

/// Orders the services for building: a service comes before those that build on its image.
pub fn order(project: &Project) -> Vec<usize> {
    let mut order: Vec<usize> = Vec::new();
    // Each round adds the services with no pending dependency. Services in a cycle come last.
    for _round in 0..project.services.len() {
        for (index, service) in project.services.iter().enumerate() {
            let contexts = service
                .build
                .iter()
                .flat_map(|b| b.additional_contexts.values());
            let mut needed = contexts.filter_map(|text| text.strip_prefix(CONTEXT_OF_SERVICE));
            let is_there = |name: &str| {
                order
                    .iter()
                    .any(|at| project.services[*at].written.name == name)
            };
            if !order.contains(&index) && needed.all(is_there) {
                order.push(index);
            }
        }
    }
    let rest = (0..project.services.len()).filter(|index| !order.contains(index));
    let rest: Vec<usize> = rest.collect();
    order.into_iter().chain(rest).collect()
}

/// Rewrites build contexts that refer to a service as image references that `docker` accepts.
pub fn name_contexts(build: &mut Build, project: &Project) {
    for context in build.additional_contexts.values_mut() {
        let of = context.strip_prefix(CONTEXT_OF_SERVICE);
        let of = of.and_then(|name| project.services.iter().find(|s| s.written.name == name));
        if let Some(service) = of {
            *context = format!("docker-image://{}", name_of(project, service));
        }
    }
}

/// The first platform in the file, unless the file also lists this machine's platform.
fn foreign_platform<'b>(build: &'b Build, machine: &str) -> Option<&'b str> {
    let own = match machine {
        "x86_64" => "linux/amd64",
        "aarch64" => "linux/arm64",
        _ => "linux/arm",
    };
    let platforms = build.lists.get("platforms")?;
    match platforms.iter().any(|platform| platform.starts_with(own)) {
        true => None,
        false => platforms.first().map(String::as_str),
    }
}

/// Arguments of `docker` that build an image.
pub fn words(build: &Build, name: &str) -> Vec<String> {
    let mut words = vec!["build".to_owned(), "--tag".to_owned(), name.to_owned()];
    let mut add = |option: &str, value: String| words.extend([option.to_owned(), value]);
    if build.dockerfile_inline.is_some() {
        add("--file", "-".to_owned());
    } else if let Some(file) = &build.dockerfile {
        let is_folder = build.context.starts_with('/');
        let whole = std::path::Path::new(&build.context).join(file);
        let whole = whole.display().to_string();
        add("--file", if is_folder { whole } else { file.clone() });
    }
    for (option, value) in [
        ("--target", build.target.clone()),
        ("--network", build.network.clone()),
        ("--shm-size", build.shm_size.map(|size| size.to_string())),
        ("--provenance", build.provenance.clone()),
        ("--sbom", build.sbom.clone()),
    ] {
        if let Some(value) = value {
            add(option, value);
        }
    }
    for (name, value) in &build.args {
        let value = value.as_ref();
        add(
            "--build-arg",
            value.map_or(name.clone(), |value| format!("{name}={value}")),
        );
    }
    for (name, value) in &build.labels {
        add("--label", format!("{name}={value}"));
    }
    for (list, option) in [
        ("cache_from", "--cache-from"),
        ("cache_to", "--cache-to"),
        ("entitlements", "--allow"),
        ("no_cache_filter", "--no-cache-filter"),
        ("ssh", "--ssh"),
        ("tags", "--tag"),
    ] {
        for text in build.lists.get(list).into_iter().flatten() {
            add(option, text.clone());
        }
    }
    for secret in &build.secrets {
        let id = secret.target.as_ref().unwrap_or(&secret.source);
        add("--secret", format!("id={id},{}", secret.place));
    }
    for (name, limit) in &build.ulimits {
        let limit = match limit {
            Ulimit::Both(limit) => limit.to_string(),
            Ulimit::Each { soft, hard } => format!("{soft}:{hard}"),
        };
        add("--ulimit", format!("{name}={limit}"));
    }
    if let Some(platform) = foreign_platform(build, std::env::consts::ARCH) {
        add("--platform", platform.to_owned());
    }
    for host in &build.extra_hosts {
        add("--add-host", host.replacen('=', ":", 1));
    }
    for (name, place) in &build.additional_contexts {
        add("--build-context", format!("{name}={place}"));
    }
    for (flag, is_set) in [("--no-cache", build.no_cache), ("--pull", build.pull)] {
        if is_set {
            words.push(flag.to_owned());
        }
    }
    words.push(build.context.clone());
    words
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_compose as compose;

    #[test]
    fn images_that_others_build_on_come_first() {
        let text = "
name: shop
services:
  web: {build: {context: ., additional_contexts: {base: 'service:base'}}}
  base: {build: base}
";
        let context = compose::Context {
            file: "compose.yaml",
            directory: None,
            project: None,
            namespace: None,
            variables: &Default::default(),
            files: &compose::Disk,
        };
        let project = compose::parse(text, &context).unwrap();
        assert_eq!(order(&project), [1, 0]);
        let mut build = project.services[0].build.clone().unwrap();
        name_contexts(&mut build, &project);
        assert_eq!(
            build.additional_contexts["base"],
            "docker-image://shop-base"
        );
    }

    #[test]
    fn the_command_gets_what_the_file_says() {
        let build = Build {
            context: "/srv/shop/web".to_owned(),
            dockerfile: Some("Dockerfile.prod".to_owned()),
            target: Some("final".to_owned()),
            args: [
                ("A".to_owned(), Some("1".to_owned())),
                ("B".to_owned(), None),
            ]
            .into(),
            no_cache: true,
            ..Build::default()
        };
        let expected = "build --tag shop-web --file /srv/shop/web/Dockerfile.prod --target final \
                        --build-arg A=1 --build-arg B --no-cache /srv/shop/web";
        assert_eq!(words(&build, "shop-web").join(" "), expected);
    }
}
