//! The updates screen: newer images and rollouts in progress.

use std::collections::BTreeMap;

use dunlin_api::{ImageContent, ServiceProgress, ServiceSummary};
use maud::{Html, html};

use crate::frame::{Frame, Screen};
use crate::parts::{command, confirmed, empty, path, prose, service_link};
use crate::state::State;
use crate::words::{self};

/// The results of the registry lookups for the tags that services use.
#[derive(Debug, Clone, Default)]
pub struct Found {
    /// Time of the lookup, in milliseconds since the Unix epoch.
    pub at: u64,
    /// Keyed by namespace and image. The namespace determines which registry credentials were used.
    pub images: BTreeMap<(String, String), ImageContent>,
}

impl Found {
    fn of(&self, service: &ServiceSummary) -> Option<&ImageContent> {
        let key = (
            service.service.namespace().to_owned(),
            service.image.clone(),
        );
        self.images.get(&key)
    }

    /// Whether the service's tag points to a different image than the service runs.
    pub fn is_newer(&self, service: &ServiceSummary) -> bool {
        let newest = self.of(service).filter(|found| found.skipped.is_none());
        let newest = newest.and_then(|found| found.digest.as_ref());
        newest
            .zip(service.digest.as_ref())
            .is_some_and(|(newest, runs)| newest != runs)
    }

    fn fault<'a>(&'a self, service: &ServiceSummary) -> Option<&'a str> {
        self.of(service)?.reason.as_deref()
    }

    /// The newer images that no button deploys.
    fn remark(&self, service: &ServiceSummary) -> Option<String> {
        let found = self.of(service)?;
        let versions = (!found.versions.is_empty())
            .then(|| format!("newer versions: {}", found.versions.join(", ")));
        versions.or_else(|| {
            Some(format!(
                "its newest image is skipped: {}",
                found.skipped.as_ref()?
            ))
        })
    }
}

/// Data for the updates screen.
#[derive(Debug, Default)]
pub struct Updates {
    pub services: Vec<ServiceSummary>,
    pub progress: Vec<ServiceProgress>,
    /// `None` until the registries have been queried.
    pub found: Option<Found>,
}

impl Updates {
    pub fn page(&self, frame: &Frame) -> Html {
        let found = self.found.as_ref();
        let is_newer =
            |service: &&ServiceSummary| found.is_some_and(|found| found.is_newer(service));
        let newer: Vec<&ServiceSummary> = self.services.iter().filter(is_newer).collect();
        let has_more = |found: &Found| {
            self.services
                .iter()
                .any(|one| found.fault(one).is_some() || found.remark(one).is_some())
        };
        let has_more = found.is_some_and(has_more);
        let title = match (found, newer.len()) {
            (Some(_), 0) if has_more => "Updates".to_owned(),
            (None, _) => "Updates".to_owned(),
            (Some(_), 0) => "No service can have a newer image".to_owned(),
            (Some(_), n) => format!("{} can have a newer image", words::count(n, "service")),
        };
        let content = html! {
            h1 { (title) }
            (self.lead(frame))
            (self.under_way(frame))
            @if !newer.is_empty() || !has_more { (table(&newer, frame, found.is_some())) }
            (self.remarks())
            (self.faults())
        };
        frame.page(Some(Screen::Updates), &title, true, content)
    }

    fn lead(&self, frame: &Frame) -> Html {
        html! {
            form.lead.row method="post" action="/updates" {
                (frame.token())
                @match &self.found {
                    Some(found) => { span { "Registries were last asked " (words::ago(frame.at, found.at)) "." } },
                    None => { span { "The registries have not been checked for newer images yet." } },
                }
                " " button name="do" value="ask" { "Check now" }
            }
        }
    }

    fn under_way(&self, frame: &Frame) -> Html {
        let services = self
            .services
            .iter()
            .filter(|service| service.running && !service.job);
        let running: Vec<_> = services
            .filter_map(|service| {
                let progress = self
                    .progress
                    .iter()
                    .find(|progress| progress.service == service.service)?;
                let is_on = progress.updated < progress.wanted || progress.halted.is_some();
                (is_on && service.ready > 0).then_some((service, progress))
            })
            .collect();
        html! {
            @if !running.is_empty() {
                section aria-labelledby="now" {
                    div.bar { h2 #now { "Under way" } }
                    ul.todo { @for (service, progress) in running { li { (rollout(service, progress, frame)) } } }
                }
            }
        }
    }

    fn remarks(&self) -> Html {
        let remark = |service| Some((service, self.found.as_ref()?.remark(service)?));
        let remarks = Vec::from_iter(self.services.iter().filter_map(remark));
        html! {
            @if !remarks.is_empty() {
                section aria-labelledby="versions" {
                    div.bar { h2 #versions { "Other versions" } }
                    @for (service, remark) in remarks {
                        p { (service_link(&service.service)) " runs " (words::plain(&service.image)) "; " (words::plain(&remark)) "." }
                    }
                }
            }
        }
    }

    fn faults(&self) -> Html {
        let Some(found) = &self.found else {
            return html! {};
        };
        let mut faults: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for service in &self.services {
            if let Some(reason) = found.fault(service) {
                faults
                    .entry(reason)
                    .or_default()
                    .push(service.service.to_string());
            }
        }
        html! {
            @if !faults.is_empty() {
                section aria-labelledby="fault" {
                    div.bar { h2 #fault { "Could not ask" } }
                    @for (reason, services) in faults {
                        div.empty.gap {
                            h3.s.fail { span { (prose(reason)) } }
                            p { (words::list(&services, 5)) " go on with the images that they have." }
                        }
                    }
                }
            }
        }
    }
}

fn rollout(service: &ServiceSummary, progress: &ServiceProgress, frame: &Frame) -> Html {
    let key = &service.service;
    let state = match progress.halted {
        Some(_) => State::Wait,
        None => State::Busy,
    };
    let why = progress.halted.as_ref().or(progress.reason.as_ref());
    let (other, text, hint) = match progress.halted {
        Some(_) => ("resume", "Resume", "resume"),
        None => ("pause", "Pause", "pause"),
    };
    html! {
        h3 class={ "s " (state.class()) } { span { (service_link(key)) " updates" } }
        p {
            (progress.updated) " of " (words::count(progress.wanted, "replica")) " run the new revision and are ready."
            @if let Some(why) = why { " " (prose(why)) }
        }
        @if frame.person.may_deploy_in(key.namespace()) {
            form.do method="post" action=(path(key)) {
                (frame.token())
                button name="do" value=(other) { (text) } " " (command(format!("dunlin rollout {hint} {key}"))) " "
                (confirmed("Roll back", "rollback", &format!("Return {key} to its previous revision?"))) " " (command(format!("dunlin rollout abort {key}")))
            }
        }
    }
}

fn table(newer: &[&ServiceSummary], frame: &Frame, was_asked: bool) -> Html {
    html! {
        section aria-labelledby="newer" {
            div.bar { h2 #newer { "Newer images" } }
            @if newer.is_empty() {
                (empty(if was_asked { "All services have the newest images of their tags." } else { "Ask the registries to see them here." }, ""))
            } @else {
                table.list.updates {
                    thead {
                        tr {
                            th scope="col" { "Service" } th scope="col" { "Tag" }
                            th scope="col" class="act" { span.hide { "Action" } } th scope="col" class="hint" { span.hide { "Command" } }
                        }
                    }
                    tbody {
                        @for service in newer {
                            @let key = &service.service;
                            tr {
                                th scope="row" { (service_link(key)) }
                                td { (words::plain(&service.image)) }
                                td.act {
                                    @if frame.person.may_deploy_in(key.namespace()) {
                                        form method="post" action=(path(key)) {
                                            (frame.token())
                                            button name="do" value="update" aria-label={ "Update " (key) } { "Update" }
                                        }
                                    }
                                }
                                td.hint { (command(format!("dunlin restart {key}"))) }
                            }
                        }
                    }
                }
                p.note.soft { "Dunlin fetches an image before it stops anything, and starts one replica after the other." }
            }
        }
    }
}
