//! The files of a project with one environment, and the release that they describe.

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};

use super::release::{API, DB, MAILER, MIGRATE, Port, Release, Service, TOOLS, WEB};
use crate::steps::pick;

pub(super) const MAIN_FILE: &str = "compose.yaml";
/// An env file that sets nothing, so that a command can name env files and still forget one.
pub(super) const COMMON_FILE: &str = "common.env";

/// Ends with the code in `EXIT`, as replicas in memory do.
const PROGRAM: &str = r#"[ -z "$$EXIT" ] || exit "$$EXIT"; exec httpd -f -p 80"#;

/// What a deploy reads beside the main file, and may forget.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Input {
    Override,
    EnvFile,
    Profile,
}

pub(super) type Inputs = BTreeSet<Input>;

impl Input {
    pub(super) const ALL: [Self; 3] = [Self::Override, Self::EnvFile, Self::Profile];
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FailureAction {
    Pause,
    Rollback,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Edit {
    Nothing,
    /// A new version of all but the database.
    Code,
    /// A new version of the database too.
    Upgrade,
    Rotate,
    UnsetPassword,
    /// Deletes this variable's line, or writes it again.
    Greeting,
    /// Gives `web` the first or the second of its ports, or none.
    Port(Option<Port>),
    Route,
    Mailer,
    Volume,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Repository {
    pub(super) project: String,
    image: String,
    /// The ports of projects in one cluster must differ.
    first_port: u16,
    /// Whether Compose finds the override file and the env file by itself.
    pub(super) has_default_names: bool,
    has_migration: bool,
    /// Whether the database too has its password only inside a URL.
    has_only_urls: bool,
    /// Whether the main file publishes the database for all. The override file publishes it for its host.
    publishes_database: bool,
    pub(super) actions: BTreeMap<&'static str, FailureAction>,
    version: u32,
    database_version: u32,
    pub(super) crashing: Option<&'static str>,
    rotations: u32,
    has_password: bool,
    has_greeting: bool,
    port: Option<Port>,
    has_route: bool,
    has_mailer: bool,
    volume: &'static str,
}

impl Repository {
    pub(super) fn draw(rng: &mut ChaCha8Rng, seed: u64, image: &str) -> Self {
        let mut actions = BTreeMap::new();
        for name in [DB, WEB, API] {
            let action = pick(rng, &[FailureAction::Pause, FailureAction::Rollback]);
            actions.extend(rng.random_bool(0.25).then_some((name, action)));
        }
        let first_port = 20_000 + (seed % 1_000) as u16 * 3;
        Self {
            project: format!("p{seed}"),
            image: image.to_owned(),
            first_port,
            has_default_names: rng.random(),
            has_migration: rng.random_bool(0.3),
            has_only_urls: rng.random_bool(0.3),
            publishes_database: rng.random(),
            actions,
            version: 1,
            database_version: 1,
            crashing: None,
            rotations: 0,
            has_password: true,
            has_greeting: rng.random_bool(0.8),
            port: Some(Port {
                number: 0,
                is_public: rng.random(),
            }),
            has_route: rng.random(),
            has_mailer: rng.random(),
            volume: "data",
        }
    }

    /// A service that crashes comes with a new version, and the next edit mends it.
    pub(super) fn edited(&self, edit: Edit, crashing: Option<&'static str>) -> Self {
        let mut next = self.clone();
        next.crashing = crashing;
        next.version += u32::from(crashing.is_some() || matches!(edit, Edit::Code | Edit::Upgrade));
        match edit {
            Edit::Nothing | Edit::Code => {}
            Edit::Upgrade => next.database_version += 1,
            Edit::Rotate => {
                next.rotations += 1;
                next.has_password = true;
            }
            Edit::UnsetPassword => next.has_password = false,
            Edit::Greeting => next.has_greeting ^= true,
            Edit::Port(port) => next.port = port,
            Edit::Route => next.has_route ^= true,
            Edit::Mailer => next.has_mailer ^= true,
            Edit::Volume if self.volume == "data" => next.volume = "rows",
            Edit::Volume => next.volume = "data",
        }
        next
    }

    pub(super) fn name_of(&self, input: Input) -> &'static str {
        match input {
            Input::Override if self.has_default_names => "compose.override.yaml",
            Input::Override => "compose.live.yaml",
            Input::EnvFile if self.has_default_names => ".env",
            Input::EnvFile => "live.env",
            Input::Profile => "debug",
        }
    }

    /// The lines of the env file.
    pub(super) fn variables(&self) -> BTreeMap<&'static str, String> {
        let password = ("PW", format!("sesame{}", self.rotations));
        let greeting = ("GREETING", "hello".to_owned());
        let password = self.has_password.then_some(password);
        let greeting = self.has_greeting.then_some(greeting);
        password.into_iter().chain(greeting).collect()
    }

    pub(super) fn sets_all_variables(&self) -> bool {
        self.has_password && self.has_greeting
    }

    /// What Docker Compose would run.
    pub(super) fn release(&self, inputs: &Inputs, has_variables: bool) -> Release {
        let variables = self.variables();
        let value = |name| {
            let found = variables.get(name).filter(|_| has_variables);
            Some(found.cloned().unwrap_or_default())
        };
        let is_production = inputs.contains(&Input::Override);
        let mut release = Release::new();
        for name in self.services() {
            let mut service = Service {
                version: self.version_of(name),
                crashes: self.crashing == Some(name),
                ..Service::default()
            };
            match name {
                DB => {
                    service.password = value("PW");
                    service.volume = Some(self.volume.to_owned());
                    service.port = (is_production || self.publishes_database).then_some(Port {
                        number: self.database_port(),
                        is_public: !is_production,
                    });
                }
                WEB => {
                    service.password = value("PW");
                    service.greeting = value("GREETING");
                    service.is_production = is_production;
                    service.port = self.web_port();
                }
                API => service.has_route = self.has_route,
                TOOLS if !inputs.contains(&Input::Profile) => continue,
                _ => {}
            }
            release.insert(name.to_owned(), service);
        }
        release
    }

    fn services(&self) -> impl Iterator<Item = &'static str> {
        let optional = [
            self.has_mailer.then_some(MAILER),
            self.has_migration.then_some(MIGRATE),
        ];
        [DB, WEB, API, TOOLS]
            .into_iter()
            .chain(optional.into_iter().flatten())
    }

    fn version_of(&self, service: &str) -> String {
        match service {
            DB => self.database_version.to_string(),
            _ => self.version.to_string(),
        }
    }

    fn database_port(&self) -> u16 {
        self.first_port + 2
    }

    fn web_port(&self) -> Option<Port> {
        self.port.map(|port| Port {
            number: self.first_port + port.number,
            ..port
        })
    }

    pub(super) fn texts(&self) -> BTreeMap<&'static str, String> {
        let services: Value = self
            .services()
            .map(|name| (name, self.service(name)))
            .collect();
        let main = json!({"services": services, "volumes": {self.volume: {}}});
        let overrides = format!(
            "services:\n  db:\n    ports: !override ['127.0.0.1:{}:80']\n  web:\n    environment: {{MODE: production}}\n",
            self.database_port()
        );
        let variables = self.variables().into_iter();
        let lines = variables.map(|(name, value)| format!("{name}={value}\n"));
        BTreeMap::from([
            (MAIN_FILE, format!("{main:#}")),
            (COMMON_FILE, String::new()),
            (self.name_of(Input::Override), overrides),
            (self.name_of(Input::EnvFile), lines.collect()),
        ])
    }

    /// The file of another project, which has only a database on this volume.
    pub(super) fn source_of_copy(&self, volume: &str) -> String {
        let database = json!({
            "image": self.image, "command": ["sleep", "9999"], "stop_grace_period": "0s", "volumes": [format!("{volume}:/data")],
        });
        json!({"services": {DB: database}, "volumes": {volume: {}}}).to_string()
    }

    fn service(&self, name: &str) -> Value {
        let mut service = json!({
            "image": self.image, "command": ["sh", "-c", PROGRAM, name], "stop_grace_period": "0s", "restart": "always",
            "environment": {"VERSION": self.version_of(name)},
        });
        match name {
            DB if self.has_only_urls => {
                service["environment"]["DATABASE_URL"] = json!("postgres://app:${PW}@localhost/app")
            }
            DB => service["environment"]["POSTGRES_PASSWORD"] = json!("${PW}"),
            WEB => {
                service["environment"]["DATABASE_URL"] = json!("postgres://app:${PW}@db/app");
                service["environment"]["GREETING"] = json!("${GREETING}");
                service["ports"] = self.web_port().into_iter().map(published).collect();
            }
            API if self.has_route => {
                let route = json!({"host": format!("{}.internal", self.project), "port": 80});
                service["x-dunlin"] = json!({"http": [route]});
            }
            TOOLS => service["profiles"] = json!([self.name_of(Input::Profile)]),
            MIGRATE => {
                service["environment"]["EXIT"] = json!("0");
                service["restart"] = json!("no");
                service["x-dunlin"] = json!({"job": {"retries": 0}});
            }
            _ => {}
        }
        if name == DB {
            service["volumes"] = json!([format!("{}:/data", self.volume)]);
        }
        if name == DB && self.publishes_database {
            service["ports"] = json!([format!("{}:80", self.database_port())]);
        }
        if name == WEB && self.has_migration {
            service["depends_on"] =
                json!({MIGRATE: {"condition": "service_completed_successfully"}});
        }
        if self.crashing == Some(name) {
            service["environment"]["EXIT"] = json!("1");
        }
        if let Some(action) = self.actions.get(name) {
            let action = format!("{action:?}").to_lowercase();
            service["deploy"] = json!({"update_config": {"failure_action": action}});
        }
        service
    }
}

fn published(port: Port) -> String {
    let address = if port.is_public { "" } else { "127.0.0.1:" };
    format!("{address}{}:80", port.number)
}
