//! Hooks before and after a deploy.

use super::*;

fn hooked(version: &str, pre: bool, post: bool) -> ServiceSpec {
    let hook = |wanted: bool| {
        wanted.then(|| dunlin_state::model::Hook {
            command: vec!["hook".to_owned()],
            ..Default::default()
        })
    };
    let mut spec = process_spec();
    spec.environment.insert("V".to_owned(), version.to_owned());
    spec.hooks = Some(Box::new(dunlin_state::model::Hooks {
        pre_deploy: hook(pre),
        post_deploy: hook(post),
    }));
    spec
}

fn scale_to(cluster: &mut TestCluster, name: &str, replicas: u32) {
    cluster.edit(|d| d.services.get_mut(&key(name)).unwrap().replicas = replicas);
}

fn hook_of(cluster: &TestCluster, name: &str, hook: fn(&Service) -> Option<RunId>) -> String {
    let run = hook(&cluster.desired.services[&key(name)]).expect("it has the hook");
    run.service(&key(name)).unwrap().to_string()
}

#[test]
fn a_hook_does_not_run_the_lifecycle_hooks_of_its_service() {
    let (mut cluster, mut spec) = (TestCluster::new(1), hooked("1", true, false));
    let options = spec.container.insert(Box::default());
    options.post_start.push(Default::default());
    options.pre_stop.push(Default::default());
    deploy(&mut cluster, "web", spec);
    cluster.run(1_000);
    let pre = key(&hook_of(&cluster, "web", Service::pre_hook));
    let controller = cluster.nodes[&node_id(0)].controller.as_ref().unwrap();
    assert_eq!(
        controller.desired().services[&pre].spec.container,
        Some(Box::default())
    );
}

#[test]
fn a_hook_runs_before_a_deploy_and_holds_it_when_it_fails() {
    let mut cluster = TestCluster::new(3);
    deploy(&mut cluster, "web", hooked("1", true, false));
    scale_to(&mut cluster, "web", 3);
    let pre = hook_of(&cluster, "web", Service::pre_hook);
    assert!(
        cluster
            .run_until(10_000, |f| running_of(f, &pre) == 1)
            .is_some()
    );
    cluster.run(3_000);
    assert_eq!(running_of(&cluster, "web"), 0);
    end_one(&mut cluster, &pre, 0);
    assert!(
        cluster
            .run_until(30_000, |f| running_of(f, "web") == 3)
            .is_some()
    );
    cluster.run(3_000);

    // The next revision's hook fails, and the current replicas keep running.
    cluster.edit(|d| {
        let web = d.services.get_mut(&key("web")).unwrap();
        web.spec = Arc::new(hooked("2", true, false));
        web.revision = "0123456789abcdef".to_owned();
    });
    let pre = hook_of(&cluster, "web", Service::pre_hook);
    assert!(
        cluster
            .run_until(10_000, |f| running_of(f, &pre) == 1)
            .is_some()
    );
    end_one(&mut cluster, &pre, 7);
    cluster.run(20_000);
    let controller = cluster.nodes[&node_id(0)].controller.as_ref().unwrap();
    let wait = controller.waits_for(&key("web")).unwrap();
    assert!(
        wait.in_vain && wait.text.contains("exited with code 7"),
        "{}",
        wait.text
    );
    let old = |f: &TestCluster| {
        f.claims()
            .filter(|(_, c)| c.ready && c.revision != "0123456789abcdef")
            .count()
    };
    assert_eq!(old(&cluster), 3);

    // Resuming the rollout tries it again.
    cluster.edit(|d| {
        let web = d.services.get_mut(&key("web")).unwrap();
        Arc::make_mut(&mut web.rollout).hooks.pre = 1;
    });
    let again = hook_of(&cluster, "web", Service::pre_hook);
    assert!(
        cluster
            .run_until(10_000, |f| running_of(f, &again) == 1)
            .is_some()
    );
    end_one(&mut cluster, &again, 0);
    let new = |f: &TestCluster| f.served().len() == 3 && old(f) == 0;
    assert!(cluster.run_until(60_000, new).is_some());
}

#[test]
fn a_hook_after_a_deploy_waits_for_all_of_it_and_runs_once() {
    let mut cluster = TestCluster::new(3);
    cluster.broken.insert("nonsense".to_owned());
    let mut spec = hooked("1", false, true);
    deploy(&mut cluster, "web", spec.clone());
    scale_to(&mut cluster, "web", 3);
    let post = hook_of(&cluster, "web", Service::post_hook);
    assert!(
        cluster
            .run_until(30_000, |f| running_of(f, &post) == 1)
            .is_some()
    );
    let proven = cluster
        .claims()
        .filter(|(_, c)| c.slot.service == key("web"));
    assert!(
        proven
            .into_iter()
            .all(|(_, c)| c.trial == dunlin_state::model::Trial::Proven)
    );
    end_one(&mut cluster, &post, 0);
    cluster.run(30_000);
    let runs = cluster
        .started
        .iter()
        .filter(|w| w.slot.service == key(&post));
    assert_eq!(runs.count(), 1);
    // A revision that is never rolled out runs no post-deploy hook.
    spec.image = "nonsense".to_owned();
    deploy(&mut cluster, "web", spec);
    let post = hook_of(&cluster, "web", Service::post_hook);
    cluster.run(30_000);
    assert_eq!(running_of(&cluster, &post), 0);
}

#[test]
fn a_replica_that_is_stopping_for_an_update_does_not_come_back_with_a_newer_one_that_waits() {
    let mut cluster = TestCluster::new(1);
    deploy(&mut cluster, "web", hooked("1", false, false));
    scale_to(&mut cluster, "web", 1);
    let runs = |f: &TestCluster| running_of(f, "web") == 1;
    assert!(cluster.run_until(30_000, runs).is_some());
    cluster.run(5_000);
    let update = |cluster: &mut TestCluster, spec: ServiceSpec, revision: &str| {
        cluster.edit(|d| {
            let web = d.services.get_mut(&key("web")).unwrap();
            web.spec = Arc::new(spec);
            web.revision = revision.to_owned();
        });
    };
    update(&mut cluster, hooked("2", false, false), "aaaaaaaaaaaaaaaa");
    let stops = |f: &TestCluster| {
        f.claims()
            .any(|(_, c)| c.phase == dunlin_state::model::Phase::Stopping)
    };
    assert!(cluster.run_until(30_000, stops).is_some());
    update(&mut cluster, hooked("3", true, false), "bbbbbbbbbbbbbbbb");
    cluster.run(5_000);
    let newest = |f: &TestCluster| {
        f.claims()
            .any(|(_, c)| c.slot.service == key("web") && c.revision == "bbbbbbbbbbbbbbbb")
    };
    assert!(!newest(&cluster), "its hook has not ended");
    let pre = hook_of(&cluster, "web", Service::pre_hook);
    end_one(&mut cluster, &pre, 0);
    assert!(cluster.run_until(60_000, newest).is_some());
}
