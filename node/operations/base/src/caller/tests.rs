//! Tests of the permissions for each route.

use dunlin_api::op;

use super::*;

fn role(text: &str) -> Caller {
    Caller::certified(PublicKey([7; 32]), text.parse().unwrap())
}

/// The routes that `caller` may use, if every namespace in a path is `namespace`.
fn allowed(caller: &Caller, namespace: &str) -> BTreeSet<(&'static str, &'static str)> {
    let all = op::ALL.iter();
    let allowed = all.filter(|route| caller.check(route.right, Some(namespace)).is_ok());
    allowed.map(|route| (route.method, route.path)).collect()
}

#[test]
fn local_users_and_admins_may_do_everything() {
    let all: BTreeSet<_> = op::ALL
        .iter()
        .map(|route| (route.method, route.path))
        .collect();
    assert_eq!(allowed(&role("admin"), "a"), all);
    let mut local = all;
    // This route needs the client key of a TLS connection.
    local.remove(&("POST", op::Redeem::PATH));
    assert_eq!(allowed(&Caller::local("root".into()), "a"), local);
}

#[test]
fn viewers_read_everything_and_change_nothing() {
    let own_logins = [op::Redeem::PATH, op::UserTicket::PATH, op::LogOutUser::PATH];
    for (method, template) in allowed(&role("viewer"), "a") {
        // Each request within that connection is checked by itself.
        let is_tunnel = template == "/v1/docker";
        assert!(
            method == "GET" || own_logins.contains(&template) || is_tunnel,
            "{template}"
        );
    }
    assert!(role("viewer").may_write("a").is_err());
    assert!(role("viewer").sees("a"));
}

// docs/operate/security.md: wrong scope
#[test]
fn operators_act_in_exactly_their_namespaces() {
    let caller = role("operator:ab,c");
    for other in ["a", "abc", "b", "", "AB", "ab ", "c,ab"] {
        let refused = caller.may_write(other).unwrap_err().0;
        assert_eq!(refused.code, ErrorCode::Forbidden);
        assert!(refused.message.contains("operator:ab,c"), "{refused}");
        assert!(!caller.sees(other));
        let within = allowed(&caller, other);
        assert!(within.iter().all(|(_, t)| !t.contains("{namespace}")));
    }
    assert!(caller.may_write("ab").is_ok() && caller.sees("c"));
    let within = allowed(&caller, "ab");
    assert!(within.contains(&("POST", op::Scale::PATH)));
    assert!(!within.contains(&("POST", op::Availability::PATH)));
    assert!(!within.contains(&("POST", op::Ticket::PATH)));
    let everywhere = allowed(&role("operator"), "ab");
    assert!(everywhere.contains(&("POST", op::Availability::PATH)));
    assert!(!everywhere.contains(&("POST", op::Leave::PATH)));
}

// docs/operate/security.md: exposed API
#[test]
fn outsiders_and_nodes_have_nothing_but_the_health_probe() {
    let none = Caller::anonymous(None, "who are you");
    assert!(allowed(&none, "default").is_empty());

    let keyed = Caller::anonymous(Some(PublicKey([1; 32])), "who are you");
    let redeem = BTreeSet::from([("POST", op::Redeem::PATH)]);
    assert_eq!(allowed(&keyed, "default"), redeem);
    assert_eq!(allowed(&role("node"), "default"), redeem);
}

// docs/operate/security.md: exposed API
#[test]
fn a_path_with_a_namespace_needs_a_right_in_it() {
    // An admin has every right in every namespace.
    for route in op::ALL.iter().filter(|route| route.right != Right::Admin) {
        let is_scoped = matches!(route.right, Right::ReadIn | Right::WriteIn);
        assert_eq!(route.path.contains("{namespace}"), is_scoped, "{route:?}");
    }
}

#[test]
fn a_trigger_changes_only_its_own_service() {
    let [own, other] = ["web", "db"].map(|name| ServiceKey::new("shop", name).unwrap());
    let trigger = Caller::image_trigger(own.clone(), "push".to_owned());
    let run = |service| Command::AskRun {
        ask: Box::default(),
        service,
        run: dunlin_state::model::RunId::Asked(1),
    };
    assert!(trigger.may_propose(&run(own.clone())).is_ok());
    assert!(trigger.may_propose(&run(other)).is_err());
    assert!(
        trigger
            .may_propose(&Command::Remove { service: own })
            .is_err()
    );
    assert!(allowed(&trigger, "shop").is_empty());
    assert!(allowed(&Caller::login("ann".to_owned()), "shop").is_empty());
}
