use dunlin_state::model::{Failover, Per};

use super::*;

fn database(of_set: &str, of_claim: &str) -> String {
    format!(
        "apiVersion: apps/v1\nkind: StatefulSet\nmetadata: {{name: db, annotations: {{{of_set}}}}}\nspec:\n  \
         template: {{spec: {{containers: [{{name: db, image: db, volumeMounts: [{{name: data, mountPath: /data/}}]}}]}}}}\n  \
         volumeClaimTemplates: [{{metadata: {{name: data, annotations: {{{of_claim}}}}}}}]\n"
    )
}

fn with_side_file(spec: &str) -> String {
    let chart = database("", "");
    format!(
        "{chart}---\napiVersion: dunlin/v1\nkind: Settings\nmetadata: {{name: s}}\nspec: {spec}\n"
    )
}

const PROTECTED: &str = "{backup: {schedule: 0 3 * * *}, standby: {copies: 2, failover: auto}}";

#[test]
fn annotation_and_side_file_give_the_same_specification() {
    let annotated = database(
        "x-dunlin: 'priority: 5'",
        &format!("x-dunlin: '{PROTECTED}'"),
    );
    let db = spec(&annotated, "db");
    let (policy, source) = (&db.policy, &db.volumes[0].source);
    assert_eq!(policy.backups[source].schedule.cron, "0 3 * * *");
    assert_eq!(policy.standby[source].failover, Failover::Auto);
    assert!(policy.chooses_voters && policy.priority == 5);
    let aside = format!("{{workloads: {{db: {{priority: 5}}}}, claims: {{data-db: {PROTECTED}}}}}");
    assert_eq!(spec(&with_side_file(&aside), "db"), db);
    let fleet = spec(&with_side_file("{project: {per: site}}"), "db");
    assert_eq!(fleet.policy.per, Some(Per::Site));
}

#[test]
fn claim_of_a_second_container_is_protected_too() {
    let text = format!(
        "{}---\n{{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {{name: c, annotations: {{x-dunlin: '{}'}}}}}}",
        pod(
            "volumes: [{name: v, persistentVolumeClaim: {claimName: c}}], \
             containers: [{name: a, image: a}, {name: b, image: b, volumeMounts: [{name: v, mountPath: /v}]}]"
        ),
        "backup: {schedule: 0 3 * * *}"
    );
    let whole = spec(&text, "p");
    assert!(whole.policy.backups.contains_key(&whole.volumes[0].source));
}

#[test]
fn no_setting_is_dropped_silently() {
    for (text, wanted) in [
        (
            database("", "x-dunlin: 'bakup: {}'"),
            "did you mean 'backup'?",
        ),
        (database("", "x-dunlin: nightly"), "a mapping"),
        (database("x-dunlin: 'priority: high'", ""), "StatefulSet/db"),
        (
            database("x-dunlin: 'runtime: process'", ""),
            "cannot set 'runtime'",
        ),
        (
            with_side_file("{claims: {data-bd: {}}}"),
            "no mounted claim 'data-bd'",
        ),
        (
            with_side_file("{workloads: {web: {}}}"),
            "no workload 'web'",
        ),
        (
            with_side_file("{volumes: {data-db: {}}}"),
            "'volumes' is not a field",
        ),
        (
            with_side_file("{project: {namespace: a}}"),
            "metadata.namespace",
        ),
    ] {
        let shown = bad(&text);
        assert!(shown.contains(wanted), "{shown}");
    }
}

#[test]
fn a_plain_workload_gets_an_identity() {
    let db = spec(&database("x-dunlin: 'identity: true'", ""), "db");
    assert!(db.identity.is_some());
    assert_eq!(dunlin_state::desired::check_spec(&db), Ok(()));
}

#[test]
fn a_claim_on_nfs_gets_no_backup() {
    let text = "
apiVersion: v1
kind: PersistentVolume
metadata: {name: nas}
spec: {nfs: {server: nas.example.org, path: /media}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: media, annotations: {x-dunlin: 'standby: {copies: 1}'}}
spec: {volumeName: nas}
---
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  containers: [{name: web, image: web, volumeMounts: [{name: media, mountPath: /media}]}]
  volumes: [{name: media, persistentVolumeClaim: {claimName: media}}]
";
    let shown = bad(text);
    assert!(shown.contains("this claim is on NFS"), "{shown}");
}
