//! `dunlin plan`.

use std::io::Write;

use dunlin_state::model::{Job, Schedule};

use super::*;

fn slot(index: u32, step: PlannedStep, node: Option<&str>) -> PlannedSlot {
    PlannedSlot {
        slot: Slot::Replica(index),
        step,
        node: None,
        node_name: node.map(str::to_owned),
        from: None,
        ousts: vec![],
        data: vec![],
        resizes: false,
    }
}

fn bound(mut slot: PlannedSlot, volume: &str, begins: bool) -> PlannedSlot {
    let unused = if begins {
        vec![]
    } else {
        vec!["n3".to_owned()]
    };
    slot.data.push(PlannedVolume {
        volume: volume.parse().unwrap(),
        node_name: slot.node_name.clone().unwrap(),
        begins,
        unused,
    });
    slot
}

fn spec(image: &str) -> dunlin_state::model::ServiceSpec {
    dunlin_state::model::ServiceSpec {
        image: image.to_owned(),
        ..Default::default()
    }
}

fn example_plan() -> DeployPlan {
    let changed = PlannedService {
        service: "web".parse().unwrap(),
        change: PlannedChange::Update,
        before: Some(spec("nginx:1")),
        after: spec("nginx:2"),
        scale_before: Some(1),
        scale_after: 3,
        revision: "abc".to_owned(),
        obstacle: None,
        slots: vec![
            bound(slot(0, PlannedStep::Update, Some("n1")), "data", false),
            bound(slot(1, PlannedStep::Start, Some("n2")), "new", true),
            slot(2, PlannedStep::Nowhere, None),
        ],
        refusals: vec![NodeVerdict {
            load: None,
            node: node("n1", 1).id,
            name: "n1".to_owned(),
            verdict: Verdict::Refused,
            score: None,
            reasons: vec![RefusalReason {
                text: "is cordoned".to_owned(),
                fix: Some("uncordon it".to_owned()),
            }],
        }],
    };
    let same = PlannedService {
        service: "db".parse().unwrap(),
        change: PlannedChange::Unchanged,
        before: Some(spec("pg")),
        after: spec("pg"),
        scale_before: Some(1),
        scale_after: 1,
        revision: "def".to_owned(),
        obstacle: None,
        slots: vec![slot(0, PlannedStep::Keep, Some("n1"))],
        refusals: vec![],
    };
    DeployPlan {
        notes: Vec::new(),
        services: vec![changed, same],
        question: None,
    }
}

fn decided(plan: &DeployPlan) -> serde_json::Value {
    let project = serde_json::json!({"project": "p", "namespace": "default", "changed": true, "services": [], "items": [], "plan": plan});
    serde_json::json!({"decided": {"project": project, "request": {"services": []}, "hooks": [], "folders": [], "seeds": [], "images": []}})
}

#[tokio::test]
async fn plan() {
    let plan = example_plan();
    let mut file = tempfile::Builder::new().suffix(".yaml").tempfile().unwrap();
    writeln!(file, "services: {{web: {{image: 'nginx:2'}}}}").unwrap();
    let path = file.path().to_str().unwrap();
    let ran = answered(&decided(&plan), &["plan", path]).await;
    assert_eq!(
        ran.out,
        "\
web: would change
- image: \"nginx:1\"
+ image: \"nginx:2\"
- replicas: 1
+ replicas: 3
NAME   STEP     NODE  FROM
web.0  update   n1    -
web.1  start    n2    -
web.2  no node  -     -
NAME   GOES WHERE THE DATA IS OF  NODE  WHAT DECIDES
web.0  default/data               n1    its copy is the current one; those on n3 are not used
web.1  default/new                n2    the cluster does not have it yet
NODE  TAKES NO MORE BECAUSE IT  WHAT WOULD HELP
n1    is cordoned               uncordon it

db: unchanged
0 services to create, 1 to change, 1 unchanged; replicas: 1 to start, 1 to update, 0 to move, 0 to stop; 1 would find no node
"
    );
    let answer = Answer::json(&decided(&plan));
    let daemon = nameless(move |_| answer.clone());
    let ran = dunlin(&daemon, &["plan", path, "--json"]).await;
    assert_eq!(serde_json::from_str::<DeployPlan>(&ran.out).unwrap(), plan);
    let lines: Vec<String> = asked(&daemon)
        .into_iter()
        .map(|a| a.line.split('?').take(1).collect())
        .collect();
    assert_eq!(lines, ["GET /v1/projects", "POST /v1/submissions"]);
}

#[tokio::test]
async fn a_plan_says_when_the_parts_of_a_job_get_their_nodes() {
    let planned = async |job: Job, slots: Vec<PlannedSlot>| {
        let mut plan = example_plan();
        plan.services.truncate(1);
        let service = &mut plan.services[0];
        (service.before, service.slots) = (None, slots);
        service.after.job = Some(Box::new(job));
        let mut file = tempfile::Builder::new().suffix(".yaml").tempfile().unwrap();
        writeln!(file, "services: {{web: {{image: 'nginx:2'}}}}").unwrap();
        answered(&decided(&plan), &["plan", file.path().to_str().unwrap()])
            .await
            .out
    };
    let scheduled = Job {
        schedule: Some(Schedule::default()),
        ..Job::default()
    };
    let out = planned(scheduled, vec![]).await;
    assert!(
        out.contains("nodes when its schedule begins a run\n"),
        "{out}"
    );
    let manual = Job {
        manual: true,
        ..Job::default()
    };
    let out = planned(manual, vec![]).await;
    assert!(
        out.contains("when `dunlin job run web` begins a run"),
        "{out}"
    );
    let few = Job {
        completions: 5,
        parallelism: 1,
        ..Job::default()
    };
    let out = planned(few, vec![slot(0, PlannedStep::Start, Some("n1"))]).await;
    assert!(out.contains("1 of its 5 parts run at a time"), "{out}");
    let one = vec![slot(0, PlannedStep::Start, Some("n1"))];
    let out = planned(Job::default(), one).await;
    assert!(!out.contains("parts"), "{out}");
}
