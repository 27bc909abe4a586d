//! The user's project: a database and an application, as a Compose file or as manifests.

use std::path::PathBuf;

use serde_json::{Value, json};

pub(crate) const APP: &str = "app";
/// The file in which the database has its rows.
pub(crate) const ROWS: &str = "rows.db";
const COMMAND: [&str; 2] = ["sleep", "9999"];

/// The kind of the application.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Replicated,
    /// As many replicas as nodes, and at most one on each.
    Spread,
    Global,
    Scheduled,
    Process,
    /// Both services are pods from manifests.
    Pod,
}

/// Where the database keeps its rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Place {
    Volume,
    /// A folder, or the one file in it. Without `protect`, only the command line makes a volume of it.
    Host {
        disk: PathBuf,
        is_file: bool,
        is_protected: bool,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct File {
    pub(crate) project: String,
    pub(crate) image: String,
    pub(crate) kind: Kind,
    pub(crate) database: &'static str,
    /// The name of the volume, or of the folder.
    pub(crate) volume: &'static str,
    pub(crate) place: Place,
    /// Whether the application reads the database's data.
    pub(crate) is_shared: bool,
    pub(crate) writers: u32,
    /// The replicas of a replicated application.
    pub(crate) scale: usize,
    pub(crate) version: u32,
    pub(crate) starts_first: bool,
    pub(crate) has_backup: bool,
    pub(crate) backs_up_updates: bool,
    pub(crate) has_login: bool,
    pub(crate) has_secret: bool,
    /// How strict the database's rules for calls are, from 0 for none to 2. Absent if the sequence never has any.
    pub(crate) rules: Option<usize>,
    /// The value of the label `dunlin.accept`.
    pub(crate) accept: String,
}

impl File {
    pub(crate) fn is_stack(&self) -> bool {
        // A stack cannot have rules, and leaves it to the user to keep a service with its folders.
        self.rules.is_none()
            && self.place == Place::Volume
            && matches!(self.kind, Kind::Replicated | Kind::Spread | Kind::Global)
    }

    pub(crate) fn key(&self, service: &str) -> String {
        format!("{}/{service}", self.project)
    }

    /// Docker's name for a part of the project.
    pub(crate) fn prefixed(&self, name: &str) -> String {
        format!("{}_{name}", self.project)
    }

    pub(crate) fn texts(&self) -> Vec<(&'static str, String)> {
        let main = match self.kind {
            Kind::Pod => self.manifests(),
            _ => format!("{:#}", self.compose()),
        };
        vec![
            ("compose.yaml", main),
            ("password.txt", "sesame".to_owned()),
        ]
    }

    fn service(&self) -> Value {
        let mut service = json!({
            "image": self.image, "command": COMMAND, "environment": {"VERSION": self.version.to_string()},
            "stop_grace_period": "0s", "deploy": {"labels": {}, "replicas": 1},
        });
        if self.starts_first {
            service["deploy"]["update_config"] = json!({"order": "start-first"});
        }
        if !self.accept.is_empty() {
            service["deploy"]["labels"]["dunlin.accept"] = json!(self.accept);
        }
        service
    }

    pub(crate) fn compose(&self) -> Value {
        let (mut database, mut app) = (self.service(), self.service());
        let mut file = json!({"version": "3.8", "volumes": {self.volume: {}}});
        database["command"] = json!(["sleep", "8888"]);
        database["volumes"] = json!([self.mount("/data")]);
        database["deploy"]["replicas"] = json!(self.writers);
        // The label is for named volumes.
        if self.has_backup && self.place == Place::Volume {
            database["deploy"]["labels"]["dunlin.backup.schedule"] = json!("0 3 1 1 *");
        }
        match self.rules {
            Some(1) => database["x-dunlin"] = json!({"callers": [APP], "egress": ["public"]}),
            Some(2) => database["x-dunlin"] = json!({"callers": [], "egress": []}),
            _ => {}
        }
        if let Place::Host {
            is_protected: true, ..
        } = self.place
        {
            database["x-dunlin"]["protect"] = json!(["/data"]);
        }
        if self.backs_up_updates {
            file["x-dunlin"] = json!({"backup_before_update": true});
        }
        if self.has_secret {
            database["secrets"] = json!(["password"]);
            file["secrets"] = json!({"password": {"file": "password.txt"}});
        }
        if self.is_stack() {
            self.publish(&mut app["deploy"]["labels"]);
        }
        match self.kind {
            Kind::Replicated | Kind::Pod => app["deploy"]["replicas"] = json!(self.scale),
            Kind::Spread => {
                app["deploy"]["replicas"] = json!(3);
                app["deploy"]["placement"] = json!({"max_replicas_per_node": 1});
            }
            Kind::Global => {
                app["deploy"] = json!({"mode": "global", "labels": app["deploy"]["labels"]})
            }
            Kind::Scheduled => {
                app["deploy"] = json!({"mode": "replicated-job"});
                app["x-dunlin"] = json!({"schedule": "0 3 1 1 *"});
            }
            Kind::Process => {
                app = json!({"command": COMMAND, "environment": app["environment"], "x-dunlin": {"runtime": "process"}})
            }
        }
        if self.is_shared {
            app["volumes"] = json!([self.mount("/shared") + ":ro"]);
        }
        file["services"] = json!({self.database: database, APP: app});
        file
    }

    fn mount(&self, target: &str) -> String {
        match &self.place {
            Place::Volume => format!("{}:{target}", self.volume),
            Place::Host { disk, is_file, .. } => {
                let file = if *is_file {
                    format!("/{ROWS}")
                } else {
                    String::new()
                };
                format!("{}{file}:{target}{file}", disk.join(self.volume).display())
            }
        }
    }

    fn publish(&self, labels: &mut Value) {
        labels["dunlin.proxy"] = json!("true");
        labels["traefik.http.routers.app.rule"] = json!(format!("Host(`{}.test`)", self.project));
        labels["traefik.http.services.app.loadbalancer.server.port"] = json!("8000");
        if self.has_login {
            labels["traefik.http.routers.app.middlewares"] = json!("staff");
            labels["traefik.http.middlewares.staff.ipallowlist.sourcerange"] =
                json!("192.0.2.0/24");
        }
    }

    /// The application's Service and Ingress, which the file lacks, and the database's claim.
    pub(crate) fn objects(&self) -> [String; 3] {
        let backend = json!({"service": {"name": APP, "port": {"number": 80}}});
        let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
        [
            ("v1", "Service", APP, json!({"selector": {"app": APP}, "ports": [{"port": 80}]})),
            ("networking.k8s.io/v1", "Ingress", APP, json!({"rules": [{"host": format!("{}.test", self.project), "http": {"paths": paths}}]})),
            ("v1", "PersistentVolumeClaim", self.volume, json!({"accessModes": ["ReadWriteOnce"]})),
        ]
        .map(|(version, kind, name, spec)| format!("apiVersion: {version}\nkind: {kind}\nmetadata: {{name: {name}, namespace: {}}}\nspec: {spec}\n", self.project))
    }

    fn manifests(&self) -> String {
        let project = &self.project;
        let workload = |name: &str, replicas: u32, mounts: Value, volumes: Value| {
            let container = json!({
                "name": name, "image": self.image, "args": COMMAND, "volumeMounts": mounts,
                "env": [{"name": "VERSION", "value": self.version.to_string()}],
            });
            let pod = json!({"containers": [container], "volumes": volumes, "terminationGracePeriodSeconds": 0});
            let spec = json!({
                "replicas": replicas, "selector": {"matchLabels": {"app": name}},
                "template": {"metadata": {"labels": {"app": name}}, "spec": pod},
            });
            format!(
                "apiVersion: apps/v1\nkind: Deployment\nmetadata: {{name: {name}, namespace: {project}}}\nspec: {spec}\n"
            )
        };
        let mounts = json!([{"name": "data", "mountPath": "/data"}]);
        let volumes =
            json!([{"name": "data", "persistentVolumeClaim": {"claimName": self.volume}}]);
        let [.., claim] = self.objects();
        [
            claim,
            workload(self.database, self.writers, mounts, volumes),
            workload(APP, 1, json!([]), json!([])),
        ]
        .join("---\n")
    }
}
