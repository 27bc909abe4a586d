//! The cluster's settings, one page for each subject.

mod plugins;

use dunlin_api::Verb;
use dunlin_api::{
    Access, AlertReceiver, BackupTarget, ErrorBody, HttpProxyRoute, ItemSummary, PermittedImages,
    PluginSummary, Repository,
};
use dunlin_model::{AcmeSetting, PanelSite, RegistryLogin};
use maud::{Html, html};

use crate::forms::{Fields, Outcome, button, form, result};
use crate::frame::{Frame, Screen, Writes};
use crate::nodes::Nodes;
use crate::parts::{
    command, empty, project_path, prose, route_link, section, service_link, status, table, text,
};
use crate::state::State;
use crate::words;

const ROLES: [(&str, &str); 3] = [
    ("viewer", "Viewer: reads"),
    ("operator", "Operator: deploys"),
    ("admin", "Admin: also people, hosts"),
];

pub enum Section {
    People(Vec<Access>),
    Tokens(Vec<Access>),
    Hosts(Box<Nodes>),
    Domains {
        routes: Vec<HttpProxyRoute>,
        acme: Option<AcmeSetting>,
    },
    Registries(Vec<ItemSummary>),
    Receivers(Vec<AlertReceiver>),
    Backups(Vec<BackupTarget>),
    Plugins {
        all: Vec<PluginSummary>,
        images: PermittedImages,
        is_admin: bool,
    },
    Webhooks {
        hooked: Vec<String>,
        services: Vec<String>,
        repositories: Vec<Repository>,
    },
}

pub struct Settings {
    /// One of [`Self::PAGES`].
    pub page: (&'static str, &'static str),
    pub section: Result<Section, ErrorBody>,
    pub fields: Fields,
    pub outcome: Outcome,
}

impl Settings {
    /// The last segment of each page's path, and its title.
    pub const PAGES: [(&str, &str); 9] = [
        ("people", "People"),
        ("tokens", "Tokens"),
        ("hosts", "Waiting hosts"),
        ("domains", "Domains and certificates"),
        ("registries", "Registries"),
        ("receivers", "Alert receivers"),
        ("backups", "Backup targets"),
        ("webhooks", "Webhooks"),
        ("plugins", "Plugins"),
    ];

    pub fn page(&self, frame: &Frame) -> Html {
        let content = html! {
            nav.say aria-label="Settings" {
                ul.links.tabs { @for page in Self::PAGES { li { a href={ "/settings/" (page.0) } aria-current=[(page == self.page).then_some("page")] { (page.1) } } } }
            }
            h1 { (self.page.1) }
            (result(&self.outcome))
            @match &self.section {
                Err(error) => { p.gap { (status(State::Deny, words::sentence(&error.message))) } },
                Ok(Section::People(people)) => { (self.people(people, frame)) },
                Ok(Section::Tokens(tokens)) => { (self.tokens(tokens, frame)) },
                Ok(Section::Hosts(nodes)) => {
                    p.lead { "A host with Dunlin and no cluster waits here if it is in the network of a node. Others join with " (command("dunlin add root@HOST")) }
                    @if nodes.lan.waiting.is_empty() { div.gap { (empty("No host is waiting.", "")) } }
                    (nodes.waiting(frame))
                },
                Ok(Section::Domains { routes, acme }) => { (self.domains(routes, acme.as_ref(), frame)) },
                Ok(Section::Registries(logins)) => { (self.registries(logins, frame)) },
                Ok(Section::Receivers(receivers)) => { (self.receivers(receivers, frame)) },
                Ok(Section::Backups(targets)) => { (self.backups(targets, frame)) },
                Ok(Section::Plugins { all, images, is_admin }) => { (plugins::page(all, images, *is_admin, frame)) },
                Ok(Section::Webhooks { hooked, services, repositories }) => { (self.webhooks(hooked, services, repositories, frame)) },
            }
        };
        frame.page(
            Some(Screen::Settings),
            self.page.1,
            matches!(self.section, Ok(Section::Hosts(_))),
            content,
        )
    }

    fn role(&self) -> Html {
        html! { (self.fields.select("role", "Role", ROLES)) (self.fields.optional("only", "An operator only of these projects", "all projects")) }
    }

    fn namespace(&self, frame: &Frame) -> Html {
        match &frame.person.writes {
            Writes::In(namespaces) => self.fields.choose("only", "For the project", namespaces),
            _ => self
                .fields
                .optional("only", "Only for the project", "all projects"),
        }
    }

    fn people(&self, people: &[Access], frame: &Frame) -> Html {
        let rows = people.iter().map(|person| {
            let name = &person.name;
            let buttons = html! {
                @if person.kind == "user" { (button(frame, ("ticket", "New ticket"), name, "")) }
                (button(frame, ("logout", "End logins"), name, &format!("Log {name} out everywhere?")))
                @if person.kind != "openid" { (button(frame, ("remove", "Remove"), name, &format!("Remove {name} with all logins? Git repositories that deploy with these rights stop."))) }
            };
            [text(name), text(&person.role), last_use(person, frame), buttons]
        });
        let named = Vec::from_iter(
            people
                .iter()
                .filter(|person| person.kind == "user")
                .map(|person| &person.name),
        );
        html! {
            (section("all", "Who has access", "dunlin user ls", table(["Name", "Role", "Last seen", ""], rows, "Only the users of the hosts have access.")))
            (section("add", "Add a person", "dunlin user add NAME --role ROLE", form(frame, ("add", "Add"), html! { (self.fields.required("name", "Name", "")) (self.role()) })))
            @if !named.is_empty() {
                (section("role", "Change a role", "dunlin user update NAME --role ROLE", form(frame, ("role", "Change"), html! { (self.fields.choose("subject", "Person", named)) (self.role()) })))
            }
        }
    }

    fn tokens(&self, tokens: &[Access], frame: &Frame) -> Html {
        let rows = tokens.iter().map(|token| {
            let remove = button(
                frame,
                ("remove", "Remove"),
                &token.name,
                &format!("Remove {}? Whatever uses it loses its access.", token.name),
            );
            [
                text(&token.name),
                text(&token.role),
                last_use(token, frame),
                expiry(token.expires_at, frame),
                remove,
            ]
        });
        let fields = html! { (self.fields.required("name", "Name", "pipeline")) (self.role()) (self.fields.optional("days", "Valid for days", "90")) };
        html! {
            (section("all", "For pipelines and scripts", "dunlin token ls", table(["Name", "Role", "Last used", "Expires", ""], rows, "There is no token.")))
            (section("add", "Create a token", "dunlin token create NAME --role ROLE", form(frame, ("add", "Create"), fields)))
        }
    }

    fn domains(
        &self,
        routes: &[HttpProxyRoute],
        acme: Option<&AcmeSetting>,
        frame: &Frame,
    ) -> Html {
        let rows = routes.iter().map(|route| {
            let certificate = match route.certificate.as_ref().map(|certificate| certificate.by.as_str()) {
                Some("acme") => status(State::Ok, "public"),
                Some("secret") => status(State::Ok, "your own"),
                Some(_) => status(State::Wait, "the cluster's own, which browsers do not trust"),
                None => status(State::Off, "none"),
            };
            [
                route_link(route),
                if PanelSite::is(&route.service) { text("this panel") } else { service_link(&route.service) },
                html! { (certificate) @if let Some(problem) = &route.problem { small { (prose(problem)) } } },
                expiry(route.certificate.as_ref().map(|certificate| certificate.until), frame),
            ]
        });
        let public = html! {
            @if let Some(acme) = acme {
                p.say { "The nodes order and renew certificates from " (acme.directory) " as " (acme.email) "." }
                div.links {
                    (button(frame, ("retry", "Retry failed orders"), "", ""))
                    (button(frame, ("disable", "Turn off"), "", "Stop ordering certificates? Those in use stay until they expire."))
                }
            } @else {
                p { "They are off. Turning them on accepts the terms of the authority." }
                (form(frame, ("enable", "Turn on"), html! {
                    (self.fields.required("email", "Your e-mail address", ""))
                    (self.fields.optional("directory", "ACME directory", "Let's Encrypt"))
                }))
            }
        };
        let publish = html! {
            p { "Colleagues log in under this name, and webhooks call it. A former name stops working at once." }
            (form(frame, ("publish", "Publish"), self.fields.required("host", "Host name", "panel.example.org")))
        };
        html! {
            p.lead { "A service gets its host name on the page of its " a href="/projects" { "project" } "." }
            (section("all", "Host names", "dunlin https status", table(["Name", "Leads to", "Certificate", "Expires"], rows, "No service has a host name.")))
            @if frame.person.may_manage() {
                (section("public", "Public certificates", "dunlin https enable EMAIL", public))
                (section("panel", "The panel's name", "dunlin panel publish HOST", publish))
            }
        }
    }

    fn registries(&self, logins: &[ItemSummary], frame: &Frame) -> Html {
        let rows = logins.iter().filter_map(|login| {
            let (registry, namespace) = (login.labels.get(RegistryLogin::LABEL)?, login.name.namespace());
            let question = format!("Forget the login to {registry}? Nodes can no longer pull its private images.");
            Some([
                text(registry),
                text(if namespace == RegistryLogin::EVERYWHERE { "all projects" } else { namespace }),
                text(words::list(&login.used_by, 3)),
                html! { @if frame.person.may(Verb::Secrets, namespace) { (button(frame, ("remove", "Remove"), &login.name, &question)) } },
            ])
        });
        let fields = html! {
            (self.fields.required("registry", "Registry", "ghcr.io"))
            (self.fields.required("user", "User", ""))
            (self.fields.password("password", "Password or token"))
            (self.namespace(frame))
        };
        html! {
            (section("all", "Logins for private images", "dunlin login --list", table(["Registry", "For", "Used by", ""], rows, "There is no login.")))
            @if frame.person.has(Verb::Secrets) { (section("add", "Add a login", "dunlin login REGISTRY", form(frame, ("add", "Add"), fields))) }
        }
    }

    fn receivers(&self, receivers: &[AlertReceiver], frame: &Frame) -> Html {
        let rows = receivers.iter().map(|receiver| {
            [
                text(&receiver.name),
                html! { (words::plain(&receiver.address)) @if receiver.failing { " " (status(State::Fail, "does not get its messages")) } },
                text(receiver.namespace.as_deref().unwrap_or("everything")),
                html! {
                    @if frame.person.may(Verb::Secrets, receiver.secret.namespace()) {
                        (button(frame, ("test", "Test"), &receiver.secret, ""))
                        (button(frame, ("remove", "Remove"), &receiver.secret, &format!("Send no more alerts to {}?", receiver.name)))
                    }
                },
            ]
        });
        let fields = html! { (self.fields.required("name", "Name", "team")) (self.fields.required("address", "Address", "https://ntfy.sh/TOPIC")) (self.namespace(frame)) };
        let add = html! {
            p.soft { "The address of ntfy, Slack, Discord, Telegram, Gotify or Matrix, of any program that takes JSON, or " code { "smtp://USER:PASSWORD@HOST:587/?to=MAIL&from=MAIL" } }
            (form(frame, ("add", "Add"), fields))
        };
        html! {
            (section("all", "Who is notified", "dunlin alert ls", table(["Name", "Address", "About", ""], rows, "Nobody is notified when something is wrong.")))
            @if frame.person.has(Verb::Secrets) { (section("add", "Add a receiver", "dunlin alert add NAME URL", add)) }
        }
    }

    fn backups(&self, targets: &[BackupTarget], frame: &Frame) -> Html {
        let (fields, may) = (&self.fields, frame.person.may_manage());
        let rows = targets.iter().map(|target| {
            let question = format!("Remove {}? Its backups stay, but only your copy of its passphrase opens them again.", target.name);
            [
                text(&target.name),
                html! { (words::plain(&target.address)) @if let Some(fault) = &target.fault { " " (status(State::Fail, fault)) } },
                html! { @if may { (button(frame, ("remove", "Remove"), &target.name, &question)) } },
            ]
        });
        let add = html! {
            p.soft { "An address is " @for form in ["s3:https://HOST/BUCKET", "sftp:USER@HOST:/FOLDER", "rest:https://HOST/", "node:NAME"] { code { (form) } ", " } "or a folder that all nodes mount." }
            (form(frame, ("add", "Add"), html! {
                (fields.required("name", "Name", "offsite"))
                (fields.required("address", "Address", ""))
                (fields.optional("user", "Access key or user", "for S3 and REST"))
                (fields.password("password", "Secret key or password"))
                (fields.optional("region", "Region", "for S3"))
                (fields.password("passphrase", "Passphrase, if it has backups already"))
            }))
        };
        html! {
            p.lead { "Backups are scheduled on the page of each " a href="/projects" { "project" } "." }
            (section("all", "Where backups go", "dunlin backup target ls", table(["Name", "Address", ""], rows, "There is no target, so nothing is backed up.")))
            @if may { (section("add", "Add a target", "dunlin backup target add NAME ADDRESS", add)) }
        }
    }

    fn webhooks(
        &self,
        hooked: &[String],
        services: &[String],
        repositories: &[Repository],
        frame: &Frame,
    ) -> Html {
        let may = frame.person.may_manage();
        let of_services = hooked.iter().map(|service| {
            let remove = html! { @if may { (button(frame, ("remove", "Remove"), service, &format!("Remove the webhook of {service}?"))) } };
            [text(service), text("takes the newest image, or runs the job"), remove]
        });
        let of_git = repositories.iter().filter(|repository| repository.has_webhook).map(|Repository { project, .. }| {
            let link = html! { @if frame.person.may_deploy_in(&project.namespace) { a.button href={ (project_path(project)) "/git" } { "Git settings" } } };
            [text(project), text("deploys the newest commit"), link]
        });
        html! {
            p.lead { "A registry, forge or script calls a webhook after a push. A git repository gets one in the git settings of its project." }
            (section("all", "Existing webhooks", "dunlin webhook ls", table(["For", "A call", ""], of_services.chain(of_git), "There is no webhook.")))
            @if may && !services.is_empty() {
                (section("add", "Create a webhook", "dunlin webhook create SERVICE", form(frame, ("add", "Create"), self.fields.choose("subject", "Service", services))))
            }
        }
    }
}

fn last_use(access: &Access, frame: &Frame) -> Html {
    text(
        access
            .last_used_at
            .map_or_else(|| "never".to_owned(), |at| words::ago(frame.at, at)),
    )
}

fn expiry(at: Option<u64>, frame: &Frame) -> Html {
    match at.map(|at| at.saturating_sub(frame.at)) {
        None => html! {},
        Some(0) => status(State::Fail, "expired"),
        Some(left) => text(format!("in {}", words::span(left))),
    }
}
