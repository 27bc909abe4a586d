use super::*;

const WEB: &str = "containers: [{name: a, image: a, ports: [{name: http, containerPort: 80}]}]";

fn policy(spec: &str) -> String {
    format!(
        "{}---\n{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: n}}, spec: {spec}}}\n",
        pod(WEB)
    )
}

fn shown<T: ToString>(rules: Option<Vec<T>>) -> Option<String> {
    rules.map(|rules| Vec::from_iter(rules.iter().map(T::to_string)).join(" "))
}

#[test]
fn ingress_rules_become_callers() {
    let shop = "namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: shop}}";
    let either = "podSelector: {matchExpressions: [{key: app, operator: In, values: [a, b]}]}";
    for (written, wanted) in [
        ("{podSelector: {}}", Some("")),
        ("{podSelector: {matchLabels: {app: other}}}", None),
        ("{ingress: [{}]}", None),
        (
            "{ingress: [{ports: [{port: http}, {port: 90, endPort: 99, protocol: UDP}]}]}",
            Some("*:80/tcp *:90-99/udp"),
        ),
        (
            "{ingress: [{from: [{podSelector: {matchLabels: {app.kubernetes.io/name: a}}}]}]}",
            Some("default/app.kubernetes.io/name=a"),
        ),
        (
            "{ingress: [{from: [{namespaceSelector: {}}]}]}",
            Some("*/*"),
        ),
        (
            "{ingress: [{from: [{namespaceSelector: {matchLabels: {team: a}}}]}]}",
            Some(""),
        ),
        (
            &*format!("{{ingress: [{{from: [{{{shop}, {either}}}]}}]}}"),
            Some("shop/app=a shop/app=b"),
        ),
    ] {
        let callers = spec(&policy(written), "p").traffic.callers;
        assert_eq!(shown(callers).as_deref(), wanted, "{written}");
    }
}

#[test]
fn egress_rules_lose_their_exceptions_and_say_what_they_do_not_bind() {
    let text = policy(
        "{policyTypes: [Egress], egress: [{to: [{ipBlock: {cidr: 10.0.0.0/8, except: [10.64.0.0/10]}}], ports: [{port: 443}]}]}",
    );
    let traffic = spec(&text, "p").traffic;
    assert_eq!(
        shown(traffic.egress).unwrap(),
        "10.0.0.0/10:443/tcp 10.128.0.0/9:443/tcp"
    );
    assert_eq!(traffic.callers, None);
    assert!(
        good(&text)
            .warnings
            .iter()
            .any(|one| one.text.contains("only calls that leave"))
    );
    let egress = |written| shown(spec(&policy(written), "p").traffic.egress);
    assert_eq!(egress("{policyTypes: [Egress]}").as_deref(), Some(""));
    assert_eq!(egress("{egress: [{}]}"), None);
}

#[test]
fn policy_that_would_leave_a_door_open_is_refused() {
    for written in [
        "{ingress: [{form: [{podSelector: {}}]}]}",
        "{ingress: [{to: [{podSelector: {}}]}]}",
        "{ingress: [{from: [{}]}]}",
        "{ingress: [{from: [{podSelector: {matchLabel: {app: a}}}]}]}",
        "{ingress: [{from: [{podSelector: {matchExpressions: [{key: a, operator: NotIn, values: [b]}]}}]}]}",
        "{ingress: [{from: [{podSelector: {matchLabels: {app: 'a:80'}}}]}]}",
        "{policyTypes: [ingres]}",
    ] {
        bad(&policy(written));
    }
    let published =
        policy("{podSelector: {}}").replace("containerPort: 80", "containerPort: 80, hostPort: 80");
    assert!(bad(&published).contains("publishes port 80"));
    read_files(&[("a.yaml", &published)], &["networkpolicy/n".to_owned()]).unwrap();
}

#[test]
fn annotations_limit_the_bandwidth_in_bits() {
    let with = |rate: &str| {
        pod(WEB).replace(
            "labels:",
            &format!("annotations: {{kubernetes.io/egress-bandwidth: {rate}}}, labels:"),
        )
    };
    let limits = spec(&with("10M"), "p").traffic.bandwidth;
    assert_eq!((limits.inbound, limits.outbound), (None, Some(10_000_000)));
    assert!(bad(&with("1k")).contains("from 16k"));
}

#[test]
fn a_policy_selects_a_job_by_the_labels_that_kubernetes_adds() {
    let job = |selector: &str| {
        let text = format!(
            "{{apiVersion: batch/v1, kind: Job, metadata: {{name: j}}, spec: {{template: {{spec: {{restartPolicy: Never, {WEB}}}}}}}}}\n---\n\
            {{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: n}}, \
            spec: {{policyTypes: [Egress], podSelector: {{matchLabels: {{{selector}}}}}}}}}\n"
        );
        spec(&text, "j")
    };
    assert!(job("job-name: j").traffic.egress.is_some());
    assert!(
        job("batch.kubernetes.io/job-name: j")
            .traffic
            .egress
            .is_some()
    );
    assert!(job("job-name: other").traffic.egress.is_none());
    assert!(job("app: other").labels.is_empty());
}
