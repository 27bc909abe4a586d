//! Finds calls to other namespaces that will be dropped. In Kubernetes a namespace is open until a policy closes it, so
//! manifests count on calls that need a policy here.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{KnownService, Snapshot};
use dunlin_compose::Project;
use dunlin_state::model::rules::{NamespaceRules, ServiceRules};
use dunlin_state::model::{EntryValue, ItemKind, Keys, ServiceKey, ServiceSpec};

/// The most Services that get a note.
const MAX_NOTES: usize = 8;

/// A workload, or a ConfigMap that has none yet.
struct Caller {
    shown: String,
    rules: ServiceRules,
    called: BTreeSet<ServiceKey>,
}

/// Adds one note for each Service of another namespace that the project names, and that does not admit it.
pub(crate) fn note(project: &Project, snapshot: &Snapshot, notes: &mut Vec<String>) {
    let mut closed = BTreeMap::<ServiceKey, (BTreeSet<String>, Option<&KnownService>)>::new();
    for caller in callers(project, snapshot) {
        let called = caller.called.into_iter();
        for name in called.filter(|name| name.namespace() != project.namespace) {
            let members = Vec::from_iter(snapshot.services.iter().filter(|known| {
                known.service.namespace() == name.namespace()
                    && (known.service == name
                        || known.spec.traffic.endpoints.contains_key(name.name()))
            }));
            let refusing = members.iter().copied().find(|known| {
                let open = rules(&known.service, &known.spec).ports_for(&caller.rules);
                open.is_empty()
            });
            if members.is_empty() || refusing.is_some() {
                let (names, member) = closed.entry(name).or_default();
                names.insert(caller.shown.clone());
                *member = refusing;
            }
        }
    }
    for (name, (callers, member)) in closed.into_iter().take(MAX_NOTES) {
        notes.push(format!(
            "warning: '{}' of the namespace '{}' is named by {}, {}",
            name.name(),
            name.namespace(),
            Vec::from_iter(callers).join(", "),
            advice(&project.namespace, member)
        ));
    }
}

fn advice(own: &str, member: Option<&KnownService>) -> String {
    // The first policy of a pod would otherwise shut out its own namespace.
    let near = match member.is_none_or(|known| known.spec.traffic.callers.is_none()) {
        true => "{podSelector: {}}, ",
        false => "",
    };
    let policy = format!(
        "a NetworkPolicy that selects its pods, with `ingress: [{{from: [{near}{{namespaceSelector: \
         {{matchLabels: {{kubernetes.io/metadata.name: {own}}}}}}}]}}]`"
    );
    let why = "Unlike in Kubernetes, a namespace is closed to others";
    match member {
        None => format!("and is not known yet. {why}: its project needs {policy}"),
        Some(known) if known.spec.is_of_kubernetes() => format!(
            "and has no rule that admits the call. {why}: the project '{}' needs {policy}",
            known.project().unwrap_or_default()
        ),
        Some(_) => format!(
            "and has no rule that admits the call. {why}: add '{own}/*' to its `x-dunlin.callers`"
        ),
    }
}

/// A snapshot lacks the defaults of namespaces, so only a service's own rules count.
fn rules(key: &ServiceKey, spec: &ServiceSpec) -> ServiceRules {
    ServiceRules::of(key, spec, &NamespaceRules::default())
}

fn callers(project: &Project, snapshot: &Snapshot) -> Vec<Caller> {
    let configs = project.items.iter();
    let configs = configs.filter(|item| item.kind == ItemKind::Config);
    let configs = BTreeMap::from_iter(configs.filter_map(|item| {
        let values = Keys::unpack(&item.value)?.0.into_values();
        let called = values.flat_map(|value| services_in(&String::from_utf8_lossy(&value)));
        Some((item.key.name(), BTreeSet::from_iter(called)))
    }));
    let given = project.services.iter();
    let given = given.map(|one| (&one.key, &one.spec, in_specification(&one.spec)));
    let staying = snapshot.services.iter().filter(|known| {
        known.service.namespace() == project.namespace
            && project.services.iter().all(|one| one.key != known.service)
    });
    let staying = staying.map(|known| (&known.service, &known.spec, BTreeSet::new()));
    let (mut all, mut unused) = (Vec::new(), configs.clone());
    for (key, spec, mut called) in given.chain(staying) {
        let sources = spec.item_sources();
        for (_, name) in sources.filter(|(kind, _)| *kind == ItemKind::Config) {
            called.extend(configs.get(name).into_iter().flatten().cloned());
            unused.remove(name);
        }
        all.push(Caller {
            shown: format!("'{}'", key.name()),
            rules: rules(key, spec),
            called,
        });
    }
    if let Ok(any) = ServiceKey::new(&project.namespace, "any") {
        all.extend(unused.into_iter().map(|(name, called)| Caller {
            shown: format!("ConfigMap '{name}'"),
            rules: rules(&any, &ServiceSpec::default()),
            called,
        }));
    }
    all
}

fn in_specification(spec: &ServiceSpec) -> BTreeSet<ServiceKey> {
    let texts = spec.containers().flat_map(|one| {
        let variables = one.pod.iter().flat_map(|pod| &pod.variables);
        let composed = variables.filter_map(|entry| match &entry.value {
            EntryValue::Text(text) => Some(text),
            _ => None,
        });
        let words = one.entrypoint.iter().chain(&one.command);
        words.chain(one.environment.values()).chain(composed)
    });
    let texts = texts.chain(spec.traffic.external_names.values());
    texts.flat_map(|text| services_in(text)).collect()
}

/// The Services that a text names as `[POD.]SERVICE.NAMESPACE.svc[.cluster.local]`.
fn services_in(text: &str) -> Vec<ServiceKey> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '-' | '.'));
    let names = words.filter_map(|word| {
        let word = word.trim_end_matches('.');
        let name = word.strip_suffix(".cluster.local").unwrap_or(word);
        let mut labels = name.strip_suffix(".svc")?.rsplit('.');
        ServiceKey::new(labels.next()?, labels.next()?).ok()
    });
    // No policy would bring Kubernetes' API.
    let is_api = |key: &ServiceKey| (key.namespace(), key.name()) == ("default", "kubernetes");
    names.filter(|key| !is_api(key)).collect()
}
