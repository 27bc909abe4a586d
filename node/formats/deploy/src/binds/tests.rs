use super::*;

#[test]
fn what_is_meant_as_a_file() {
    for (source, target) in [
        ("/a/nginx.conf", "/etc/nginx/conf.d/default.conf"),
        ("/a/Caddyfile", "/etc/caddy/Caddyfile"),
        ("/a/.env", "/app/.env"),
    ] {
        assert!(is_meant_as_file(source, target), "{source}");
    }
    for (source, target) in [
        ("/a/conf.d", "/etc/nginx/conf.d"),
        ("/a/data", "/data"),
        ("/a/example.com", "/srv/www"),
        ("/a/.cache", "/root/.cache"),
    ] {
        assert!(!is_meant_as_file(source, target), "{source}");
    }
}

fn detail(spec: &ServiceSpec) -> ServiceDetail {
    ServiceDetail {
        service: "p/db".parse().unwrap(),
        spec: spec.clone(),
        revision: "r".to_owned(),
        scale: 1,
        running: true,
        wanted: 1,
        ready: 1,
        autoscale: None,
        address: None,
        replicas: Vec::new(),
        vacant: Vec::new(),
        outputs: Default::default(),
    }
}

#[test]
fn reports_where_the_files_are() {
    let mount = VolumeMount {
        source: "/srv/pg".to_owned(),
        target: "/data".to_owned(),
        ..VolumeMount::default()
    };
    let mut spec = ServiceSpec {
        volumes: vec![mount],
        ..ServiceSpec::default()
    };
    assert_eq!(files_of(&detail(&spec)), None);
    let home = "node.hostname == n1".parse().unwrap();
    spec.placement.constraints.push(home);
    let shown = files_of(&detail(&spec)).expect("a home");
    assert_eq!(shown, "/srv/pg on n1 (its file names that node)");
}
