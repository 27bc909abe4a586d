mod history;

use dunlin_compose::{Packed, PackedFiles, RegularFile};
use dunlin_state::model::{ServiceSpec, VolumeScope};

use super::*;

const WEB: &str = "{apiVersion: v1, kind: Pod, metadata: {name: web, labels: {app: web}}, spec: {containers: [{name: m, image: m}]}}";
const SERVICE: &str = "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}";
const CONFIG: &str = "{apiVersion: v1, kind: ConfigMap, metadata: {name: c}, data: {a: b}}";
const VOLUME: &str = "{apiVersion: v1, kind: PersistentVolume, metadata: {name: old}, spec: {hostPath: {path: /old}}}";
const CLAIM: &str = "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data-db-0}, spec: {volumeName: old}}";
const SET: &str = "{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db}, spec: {replicas: 1, volumeClaimTemplates: [{metadata: {name: data}}], \
    template: {spec: {containers: [{name: m, image: m, volumeMounts: [{name: data, mountPath: /data}]}]}}}}";

fn ingress(name: &str) -> String {
    format!(
        "{{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {{name: {name}}}, spec: {{rules: [{{host: {name}.test, \
         http: {{paths: [{{path: /, pathType: Prefix, backend: {{service: {{name: web, port: {{number: 80}}}}}}}}]}}}}]}}}}"
    )
}

fn given(objects: &[&str]) -> (PackedFiles, [PathBuf; 1], Given) {
    let (mut files, paths) = (PackedFiles::new("/app"), [PathBuf::from("a.yaml")]);
    let bytes = objects.join("\n---\n").into_bytes();
    files.insert(
        &paths[0],
        Packed::File(RegularFile {
            bytes,
            ..RegularFile::default()
        }),
    );
    let given = Given::read(&files, &paths, &Asked::default(), &[]).unwrap();
    (files, paths, given)
}

impl Stored {
    fn take(&mut self, project: Project) -> Project {
        let files = project.sources.files.iter();
        self.files = files
            .map(|(path, bytes)| {
                (
                    path.display().to_string(),
                    String::from_utf8(bytes.clone()).unwrap(),
                )
            })
            .collect();
        self.services
            .extend(project.services.iter().map(|one| one.key.name().to_owned()));
        self.configs
            .extend(project.items.iter().map(|item| item.key.name().to_owned()));
        project
    }

    fn deploy(&mut self, objects: &[&str], whole: bool) -> Result<Project, String> {
        let (files, paths, given) = given(objects);
        let project = given
            .apply(&files, &paths, &[], self, whole)
            .map_err(|faults| faults[0].to_string())?;
        Ok(self.take(project))
    }

    fn apply(&mut self, objects: &[&str]) -> Project {
        self.deploy(objects, false).unwrap()
    }
}

fn spec(project: &Project) -> &ServiceSpec {
    &project.services[0].spec
}

fn hosts(project: &Project) -> BTreeSet<&str> {
    spec(project)
        .traffic
        .http
        .iter()
        .map(|route| route.host.as_str())
        .collect()
}

#[test]
fn every_order_of_objects_gives_the_same_project() {
    let route = ingress("shop");
    let objects = [WEB, SERVICE, &route, CONFIG];
    let whole = Stored::default().apply(&objects);
    assert_eq!(hosts(&whole), ["shop.test"].into());
    for mut number in 0..24 {
        let (mut open, mut stored, mut last) = (objects.to_vec(), Stored::default(), None);
        while !open.is_empty() {
            let (index, rest) = (number % open.len(), number / open.len());
            last = Some(stored.apply(&[open.remove(index)]));
            number = rest;
        }
        assert_eq!(last.unwrap().services, whole.services);
    }
}

#[test]
fn ingress_of_another_file_stays_until_it_is_deleted() {
    let (mut stored, shop, admin) = (Stored::default(), ingress("shop"), ingress("admin"));
    stored.apply(&[WEB, SERVICE, &shop, &admin]);
    let again = stored.apply(&[WEB, SERVICE, &shop]);
    assert_eq!(hosts(&again), ["admin.test", "shop.test"].into());
    assert_eq!(again.origin.staying, ["Ingress/admin"]);
    let (files, _, given) = given(&[&admin]);
    let rest = stored.take(given.delete(&files, &stored).unwrap().unwrap());
    assert_eq!(hosts(&rest), ["shop.test"].into());
    assert_eq!(Vec::from_iter(rest.origin.carried.values()), [&true]);
    assert!(given.delete(&files, &stored).unwrap().is_none());
    assert!(hosts(&stored.deploy(&[WEB, SERVICE], true).unwrap()).is_empty());
}

#[test]
fn unrelated_object_changes_no_workload_and_no_config() {
    let mut stored = Stored::default();
    stored.apply(&[WEB, CONFIG]);
    let project = stored.apply(&[CLAIM]);
    assert_eq!(Vec::from_iter(project.origin.carried.values()), [&false]);
    assert!(project.items.is_empty());
}

#[test]
fn removed_workload_does_not_come_back() {
    let mut stored = Stored::default();
    stored.apply(&[WEB, SERVICE]);
    stored.services.clear();
    assert!(stored.apply(&[CONFIG]).services.is_empty());
    assert!(
        spec(&stored.apply(&[WEB]))
            .traffic
            .endpoints
            .contains_key("web")
    );
}

#[test]
fn stateful_set_mounts_the_prepared_volume() {
    let source = |project: Project| spec(&project).volumes[0].source.clone();
    assert_eq!(
        spec(&Stored::default().apply(&[SET])).volumes[0].scope,
        VolumeScope::Replica
    );
    assert_eq!(
        source(Stored::default().apply(&[VOLUME, CLAIM, SET])),
        "/old"
    );
    let mut stored = Stored::default();
    stored.apply(&[CLAIM]);
    stored.apply(&[VOLUME]);
    let mut other = Stored {
        neighbours: vec![stored.files.clone()],
        ..Stored::default()
    };
    assert_eq!(source(stored.deploy(&[SET], true).unwrap()), "/old");
    assert_eq!(source(other.apply(&[SET])), "/old");
    let refusal = stored
        .deploy(&[&SET.replace("replicas: 1", "replicas: 2")], false)
        .unwrap_err();
    assert!(refusal.contains("volume import data-db-0"), "{refusal}");
}

#[test]
fn workload_that_replaces_another_kind_says_so() {
    let mut stored = Stored::default();
    stored.apply(&[&WEB.replace("web", "db")]);
    let said = |project: Project| Vec::from_iter(project.warnings.into_iter().map(|one| one.text));
    assert!(said(stored.apply(&[SET]))[0].starts_with("StatefulSet/db replaces Pod/db"));
    assert!(said(stored.apply(&[SET])).is_empty());
}
