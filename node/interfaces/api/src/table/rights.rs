//! The operations on the rights of namespaces, nodes and roles.

#[doc(hidden)]
#[macro_export]
macro_rules! rights_rows { ($($before:tt)*) => { $crate::operations! { $($before)*
    /// Replace the rights of a namespace.
    SetRights: PUT "/v1/namespaces/{name}/rights" in "services" needs Admin,
        json(target String body NamespaceRights) -> RightsChange,
        by dunlin_members::rights::set, client set_rights;

    /// List the pools with their nodes and namespaces.
    Pools: GET "/v1/pools" in "nodes" needs ReadAll,
        json() -> PoolList,
        by dunlin_members::rights::pools::list, client pools;

    /// Move nodes to a pool.
    FillPool: POST "/v1/pools/{name}" in "nodes" needs Admin,
        json(target String body PoolRequest) -> RightsChange,
        by dunlin_members::rights::pools::add, client fill_pool;

    /// Say what tightening the cluster would change.
    PlanTightening: GET "/v1/tightening" in "nodes" needs Admin,
        json() -> RightsChange,
        by dunlin_members::rights::tighten::plan, client plan_tightening;

    /// Give nodes only what their pools need, for good.
    Tighten: POST "/v1/tightening" in "nodes" needs Admin,
        json() -> RightsChange,
        by dunlin_members::rights::tighten::perform, client tighten;

    /// List the roles of users and tokens.
    Roles: GET "/v1/roles" in "users" needs Read,
        json() -> RoleList,
        by dunlin_members::access::roles::list, client roles;

    /// Define a role, or replace its verbs.
    DefineRole: PUT "/v1/roles/{name}" in "users" needs Admin,
        json(target String body RoleVerbs) -> RightsChange,
        by dunlin_members::access::roles::define, client define_role;

    /// Remove an unused role.
    RemoveRole: DELETE "/v1/roles/{name}" in "users" needs Admin,
        json(target String) -> ChangeResponse,
        by dunlin_members::access::roles::remove, client remove_role;

    /// Explain whether a user or token may do something. Only admins may ask about others.
    Can: GET "/v1/permission" in "users" needs Read,
        json(query PermissionQuery) -> Permission,
        by dunlin_members::access::roles::explain, client can;

    /// Read the configuration of an OpenID provider, as a login would.
    CheckProvider: POST "/v1/login-provider/check" in "users" needs Everywhere,
        json(body ProviderCheck) -> ChangeResponse,
        by openid::check_provider, client check_provider;
} } }
