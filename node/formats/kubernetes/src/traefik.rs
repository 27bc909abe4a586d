//! The annotations that Traefik, the ingress controller of k3s, reads from an Ingress.

use dunlin_compose::is_public_entry_point;
use dunlin_state::model::{HttpRoute, HttpStep};

use crate::field::Field;
use crate::objects::{Object, of_kind};

pub(crate) const PREFIX: &str = "traefik.ingress.kubernetes.io/";

/// What the annotations of one Ingress ask of its routes.
pub(crate) struct Router {
    /// Whether HTTPS is served even without an entry in `tls`.
    secure: bool,
    https_only: bool,
    /// Whether HTTP is served even with such an entry.
    plain: bool,
    steps: Vec<HttpStep>,
}

fn annotation<'a>(object: &Object<'a>, name: &str) -> Field<'a> {
    object.annotation(&format!("{PREFIX}{name}"))
}

fn words<'a>(field: &Field<'a>) -> impl Iterator<Item = &'a str> + use<'a> {
    let words = field.str().split(',').map(str::trim);
    words.filter(|word| !word.is_empty())
}

impl Router {
    pub(crate) fn of(object: &Object<'_>, objects: &[Object<'_>]) -> Self {
        let field = annotation(object, "router.entrypoints");
        let (secure, plain): (Vec<_>, Vec<_>) = words(&field)
            .filter(|name| is_public_entry_point(name))
            .partition(|name| {
                let name = name.to_ascii_lowercase();
                let mut marks = ["secure", "https", "443", "ssl", "tls"].iter();
                marks.any(|mark| name.contains(mark))
            });
        if secure.is_empty() && plain.is_empty() && words(&field).next().is_some() {
            field.refuse(
                "this entry point may be private, and Dunlin's proxy answers every client",
                "write web or websecure, and name the clients in a Middleware with ipAllowList",
            );
        }
        let has_tls = annotation(object, "router.tls").is_true()
            || annotation(object, "router.tls.certresolver").exists();
        let mut router = Self {
            secure: has_tls || !secure.is_empty(),
            https_only: has_tls || (!secure.is_empty() && plain.is_empty()),
            plain: !plain.is_empty(),
            steps: Vec::new(),
        };
        let field = annotation(object, "router.middlewares");
        for name in words(&field) {
            let namespace = object.root.at("metadata.namespace").str();
            match middleware(name, namespace, objects) {
                Some(found) => router.add(&found.spec()),
                None => field.refuse(
                    format!("the manifests have no Middleware '{name:.100}', which may protect the application"),
                    "add it, and call it NAMESPACE-NAME@kubernetescrd here",
                ),
            }
        }
        router
    }

    fn add(&mut self, middleware: &Field<'_>) {
        if let Some(redirect) = middleware.get("redirectScheme").given() {
            redirect.get("scheme").required().choice(["https"]);
            redirect.get("port").choice(["443"]);
            (self.secure, self.https_only) = (true, true);
        }
        for key in ["ipAllowList", "ipWhiteList"] {
            let Some(list) = middleware.get(key).given() else {
                continue;
            };
            let ranges = list.get("sourceRange").required().list();
            let networks = ranges.iter().filter_map(|range| {
                let range = range.clone().required();
                range.parsed("a network such as 10.0.0.0/8", |text| text.parse().ok())
            });
            let networks = Vec::from_iter(networks);
            if networks.is_empty() {
                list.refuse("this list names no clients", "");
            }
            self.steps.push(HttpStep::AllowClients { networks });
        }
    }

    pub(crate) fn apply(&self, mut route: HttpRoute) -> HttpRoute {
        if self.secure && route.certificate == "off" {
            route.certificate.clear();
        }
        if self.https_only {
            (route.plain, route.https_only) = (false, true);
        } else if self.plain {
            (route.plain, route.https_only) = (true, false);
        }
        route.steps.splice(..0, self.steps.iter().cloned());
        route
    }
}

/// Traefik calls it `NAMESPACE-NAME@kubernetescrd`. Manifests without a namespace may be deployed in any.
fn middleware<'o, 'a>(
    reference: &str,
    namespace: &str,
    objects: &'o [Object<'a>],
) -> Option<&'o Object<'a>> {
    let whole = reference.strip_suffix("@kubernetescrd")?;
    let fits = |one: &&Object<'_>| {
        let before = whole.strip_suffix(one.name);
        let before = before.and_then(|before| before.strip_suffix('-'));
        before.is_some_and(|before| namespace.is_empty() || before == namespace)
    };
    let all = of_kind(objects, "Middleware").filter(fits);
    all.max_by_key(|one| one.name.len())
}
