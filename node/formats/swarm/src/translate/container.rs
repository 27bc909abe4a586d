//! `TaskTemplate.ContainerSpec`, without its mounts.

use dunlin_state::model::{
    ContainerOptions, HealthCheck, HealthTest, HealthTimes, Logging, Ulimit,
};
use serde_json::Value;

use super::{Translation, count, millis};
use crate::json::Json;

impl Translation<'_> {
    pub(super) fn container(&mut self, service: &Value) {
        let (sent, log) = (
            &service["TaskTemplate"]["ContainerSpec"],
            &service["TaskTemplate"]["LogDriver"],
        );
        let text = |name: &str| sent[name].as_str().map(str::to_owned);
        let variables = sent["Env"]
            .items()
            .iter()
            .filter_map(|pair| pair.text().split_once('='));
        self.spec.environment = variables
            .map(|(name, value)| (name.to_owned(), self.fill_in(value, service)))
            .collect();
        self.spec.hostname = text("Hostname").map(|name| self.fill_in(&name, service));
        let spec = &mut self.spec;
        spec.image = text("Image").unwrap_or_default();
        (spec.entrypoint, spec.command) = (sent["Command"].texts(), sent["Args"].texts());
        (spec.working_dir, spec.user, spec.stop_signal) =
            (text("Dir"), text("User"), text("StopSignal"));
        spec.labels = sent["Labels"].pairs();
        spec.stop_grace_ms = Some(millis(&sent["StopGracePeriod"]));
        if spec.image.is_empty() {
            self.refuse(
                "TaskTemplate.ContainerSpec.Image",
                "a service needs an image",
            );
        }
        let ulimits = sent["Ulimits"].items().iter().map(|limit| {
            let [soft, hard] = ["Soft", "Hard"].map(|name| limit[name].as_i64().unwrap_or(0));
            (
                limit["Name"].text().to_owned(),
                if soft == hard {
                    Ulimit::Both(soft)
                } else {
                    Ulimit::Each { soft, hard }
                },
            )
        });
        let hosts = sent["Hosts"].items().iter().flat_map(|line| {
            let mut words = line.text().split_whitespace();
            let address = words.next().unwrap_or_default();
            words.map(move |name| format!("{name}={address}"))
        });
        self.options = ContainerOptions {
            cap_add: sent["CapabilityAdd"].texts(),
            cap_drop: sent["CapabilityDrop"].texts(),
            dns: sent["DNSConfig"]["Nameservers"].texts(),
            dns_opt: sent["DNSConfig"]["Options"].texts(),
            dns_search: sent["DNSConfig"]["Search"].texts(),
            extra_hosts: hosts.collect(),
            group_add: sent["Groups"].texts(),
            init: sent["Init"].as_bool(),
            logging: (!log.is_blank()).then(|| Logging {
                driver: log["Name"].text().to_owned(),
                options: log["Options"].pairs(),
            }),
            oom_score_adj: sent["OomScoreAdj"].as_i64(),
            read_only: sent["ReadOnly"] == true,
            security_opt: self.security(&sent["Privileges"]),
            stdin_open: sent["OpenStdin"] == true,
            sysctls: sent["Sysctls"].pairs(),
            tty: sent["TTY"] == true,
            ulimits: ulimits.collect(),
            ..ContainerOptions::default()
        };
        self.health(&sent["Healthcheck"]);
    }

    pub(super) fn fill_in(&self, text: &str, service: &Value) -> String {
        dunlin_compose::stack::fill_in(text, (service["Name"].text(), self.setting.id), |name| {
            service["Labels"][name].text()
        })
    }

    fn security(&mut self, sent: &Value) -> Vec<String> {
        let (label, seccomp) = (&sent["SELinuxContext"], &sent["Seccomp"]);
        let switches = [
            (label["Disable"] == true, "label=disable"),
            (seccomp["Mode"] == "unconfined", "seccomp=unconfined"),
            (
                sent["AppArmor"]["Mode"] == "disabled",
                "apparmor=unconfined",
            ),
            (sent["NoNewPrivileges"] == true, "no-new-privileges"),
        ];
        let mut options: Vec<String> = switches
            .iter()
            .filter(|(is_set, _)| *is_set)
            .map(|(_, option)| (*option).to_owned())
            .collect();
        for part in ["User", "Role", "Type", "Level"] {
            options.extend(
                label[part]
                    .as_str()
                    .map(|value| format!("label={}:{value}", part.to_ascii_lowercase())),
            );
        }
        if seccomp["Mode"] == "custom" {
            match data_encoding::BASE64
                .decode(seccomp["Profile"].text().as_bytes())
                .map(String::from_utf8)
            {
                Ok(Ok(profile)) => options.push(format!("seccomp={profile}")),
                _ => self.refuse(
                    "TaskTemplate.ContainerSpec.Privileges.Seccomp.Profile",
                    "it is not text in base 64",
                ),
            }
        }
        options
    }

    fn health(&mut self, sent: &Value) {
        let times = HealthTimes {
            interval_ms: sent.get("Interval").map(millis),
            timeout_ms: sent.get("Timeout").map(millis),
            retries: sent.get("Retries").map(count),
            start_period_ms: sent.get("StartPeriod").map(millis),
            start_interval_ms: sent.get("StartInterval").map(millis),
        };
        let words = sent["Test"].texts();
        let test = match words
            .split_first()
            .map(|(kind, rest)| (kind.as_str(), rest))
        {
            None => {
                return self.options.image_health =
                    Some(times).filter(|times| *times != HealthTimes::default());
            }
            Some(("NONE", _)) => HealthTest::None,
            Some(("CMD", command)) => HealthTest::Exec(command.to_vec()),
            Some(("CMD-SHELL", [line])) => HealthTest::Shell(line.clone()),
            Some(("CMD-SHELL", rest)) => {
                HealthTest::Exec([&["/bin/sh".to_owned(), "-c".to_owned()], rest].concat())
            }
            Some(_) => {
                return self.refuse(
                    "TaskTemplate.ContainerSpec.Healthcheck.Test",
                    "it begins with NONE, CMD or CMD-SHELL",
                );
            }
        };
        times.put_into(self.spec.health.insert(HealthCheck {
            test,
            ..HealthCheck::default()
        }));
    }
}
