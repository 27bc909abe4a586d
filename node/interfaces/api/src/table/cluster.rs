//! The operations on users, nodes and alerts.

#[doc(hidden)]
#[macro_export]
macro_rules! cluster_rows { ($($before:tt)*) => { $crate::operations! { $($before)*
    /// Exchanges a user ticket for access for the key of this TLS connection or bearer token. Needs no certificate: the ticket's
    /// proof is the credential.
    Redeem: POST "/v1/redeem" in "nodes" needs Key,
        json(body RedeemRequest) -> Membership,
        by dunlin_members::redeem::redeem;

    /// Lists all people who have access, with their logins.
    Users: GET "/v1/users" in "users" needs Admin,
        json() -> UserList,
        by dunlin_members::access::users::list, client users;

    /// Adds a user.
    AddUser: POST "/v1/users/{name}" in "users" needs Admin,
        json(target String body UserRequest) -> ChangeResponse,
        by dunlin_members::access::users::add, client add_user;

    /// Changes the role of a user, and so of all the user's logins.
    UpdateUser: PUT "/v1/users/{name}" in "users" needs Admin,
        json(target String body UserRequest) -> ChangeResponse,
        by dunlin_members::access::users::update, client update_user;

    /// Removes a user with all logins and tickets.
    RemoveUser: DELETE "/v1/users/{name}" in "users" needs Admin,
        json(target String) -> ChangeResponse,
        by dunlin_members::access::users::remove, client remove_user;

    /// Creates a ticket with which a user logs in. For admins, and for that user.
    UserTicket: POST "/v1/users/{name}/ticket" in "users" needs Read,
        json(target String body UserTicketRequest) -> Ticket,
        by dunlin_members::access::users::ticket, client user_ticket;

    /// Ends logins of a user. For admins, and for that user.
    LogOutUser: POST "/v1/users/{name}/logout" in "users" needs Read,
        json(target String body LogoutRequest) -> ChangeResponse,
        by dunlin_members::access::users::log_out, client log_out_user;

    /// Lists tokens with their last use.
    Tokens: GET "/v1/tokens" in "users" needs Admin,
        json() -> TokenList,
        by dunlin_members::access::tokens::list, client tokens;

    /// Creates a token.
    CreateToken: POST "/v1/tokens/{name}" in "users" needs Admin,
        json(target String body TokenRequest) -> NewToken,
        by dunlin_members::access::tokens::create, client create_token;

    /// Removes a token.
    RemoveToken: DELETE "/v1/tokens/{name}" in "users" needs Admin,
        json(target String) -> ChangeResponse,
        by dunlin_members::access::tokens::remove, client remove_token;

    /// Lists the nodes that a client can ask when this one is lost.
    OtherHosts: GET "/v1/api-hosts" in "users" needs Read,
        json() -> ApiHosts,
        by dunlin_members::access::peers::api_hosts, client api_hosts;

    /// Returns the version of the node's software.
    Version: GET "/v1/version" in "nodes" needs Read,
        json() -> VersionInfo,
        by dunlin_members::node::version, client version;

    /// Returns this OpenAPI document.
    OpenapiDocument: GET "/v1/openapi.json" in "nodes" needs Read,
        json() -> Value,
        by dunlin_members::node::openapi;

    /// Returns the status of the contacted node.
    Node: GET "/v1/node" in "nodes" needs Read,
        json() -> NodeStatus,
        by dunlin_members::node::status, client node;

    /// Lists all nodes.
    Nodes: GET "/v1/nodes" in "nodes" needs Read,
        json(query NodeQuery) -> NodeList,
        by dunlin_members::nodes::list;

    /// Cordons, drains or re-activates a node.
    Availability: POST "/v1/nodes/{node}/availability" in "nodes" needs Everywhere to Nodes,
        json(target String body AvailabilityRequest) -> ChangeResponse,
        by dunlin_members::nodes::set_availability;

    /// Changes a node's cluster labels, which override those of its command line.
    Labels: POST "/v1/nodes/{node}/labels" in "nodes" needs Everywhere to Nodes,
        json(target String body LabelsRequest) -> ChangeResponse,
        by dunlin_members::nodes::set_labels, client set_labels;

    /// Changes a node's maintenance windows. The node is drained during a window and returns automatically afterwards.
    Maintenance: POST "/v1/nodes/{node}/maintenance" in "nodes" needs Everywhere to Nodes,
        json(target String body MaintenanceRequest) -> ChangeResponse,
        by dunlin_members::maintenance::set, client set_maintenance;

    /// Changes a member's role. The member need not join again.
    Role: POST "/v1/nodes/{node}/role" in "nodes" needs Admin,
        json(target String body RoleRequest) -> RoleResponse,
        by dunlin_members::roles::set, client set_role;

    /// Removes a node permanently by revoking its key.
    RemoveNode: DELETE "/v1/nodes/{node}" in "nodes" needs Admin,
        json(target String query RemoveQuery) -> RemovalResponse,
        by dunlin_members::trust::remove, client remove_node;

    /// Binds a node to the name that it reports now.
    AcceptName: POST "/v1/nodes/{node}/name" in "nodes" needs Admin,
        json(target String) -> ChangeResponse,
        by dunlin_members::names::accept, client accept_name;

    /// Lets the other hosts go on with the schedules and the shared storage of nodes that do not answer, and that the
    /// caller knows to be off.
    ReleaseNodes: POST "/v1/released-nodes" in "nodes" needs Admin,
        json(body ReleaseRequest) -> ChangeResponse,
        by dunlin_members::release::release, client release_nodes;

    /// Dismisses the open risks of a removed node. Its keys and secrets stay valid.
    ForgetNode: DELETE "/v1/removed-nodes/{node}" in "nodes" needs Admin,
        json(target String) -> ChangeResponse,
        by dunlin_members::leftovers::forget_node, client forget_node;

    /// Ends the open risks of a removed user, without replacing what that user has set up.
    ForgetUser: DELETE "/v1/removed-users/{name}" in "users" needs Admin,
        json(target String) -> ChangeResponse,
        by dunlin_members::leftovers::forget_user, client forget_user;

    /// Lists all changes, each with the key that made it.
    Audit: GET "/v1/audit" in "nodes" needs Admin,
        json() -> AuditList,
        by dunlin_members::trust::audit, client audit;

    /// Returns the moves that would balance the nodes, and whether rebalancing is active.
    RebalancePlan: GET "/v1/rebalance" in "nodes" needs ReadAll,
        json() -> RebalancePlan,
        by dunlin_members::rebalance::plan, client rebalance_plan;

    /// Rebalances replicas now, or turns automatic rebalancing on or off.
    Rebalance: POST "/v1/rebalance" in "nodes" needs Everywhere to Nodes,
        json(body RebalanceRequest) -> ChangeResponse,
        by dunlin_members::rebalance::set, client rebalance;

    /// Lists alert receivers and open alerts. A receiver's address is stored in the secret `alert.NAME`, in the
    /// namespace that the receiver watches, or in `dunlin-alerts` for all alerts.
    Alerts: GET "/v1/alerts" in "alerts" needs Read,
        json() -> AlertList,
        by dunlin_monitor::operations::alerts::list, client alerts;

    /// Sends a test message to a receiver.
    TestAlert: POST "/v1/alerts/{namespace}/{name}/test" in "alerts" needs WriteIn to Secrets,
        json(target AddressKey) -> ChangeResponse,
        by dunlin_monitor::operations::alerts::test;

    /// Silences a receiver for a time.
    SilenceAlert: POST "/v1/alerts/{namespace}/{name}/silence" in "alerts" needs WriteIn to Scale,
        json(target AddressKey body SilenceRequest) -> ChangeResponse,
        by dunlin_monitor::operations::alerts::silence;

    /// Sends a test line to a log target. A target's address is stored in the secret `logs.NAME`, in the namespace that
    /// it gets logs from, or in `dunlin-logs` for all namespaces.
    TestLogTarget: POST "/v1/log-targets/{namespace}/{name}/test" in "alerts" needs WriteIn to Secrets,
        json(target AddressKey) -> ChangeResponse,
        by dunlin_monitor::operations::log_targets::test;

    /// Returns this node's metrics for Prometheus. Service metrics are limited to the namespaces that the caller may
    /// read.
    Metrics: GET "/v1/metrics" in "nodes" needs Read,
        text() -> String,
        by dunlin_monitor::metrics::show, client metrics;

    /// Creates a ticket that admits a host or a person.
    Ticket: POST "/v1/ticket" in "nodes" needs Admin,
        json(body TicketRequest) -> Ticket,
        by dunlin_members::tickets::create, client ticket;

    /// Lists the tickets that can still be used.
    Tickets: GET "/v1/tickets" in "nodes" needs Admin,
        json() -> TicketList,
        by dunlin_members::tickets::list, client tickets;

    /// Revokes a ticket by its id, or the beginning of that. Hosts that have joined with it stay members.
    RevokeTicket: DELETE "/v1/tickets/{name}" in "nodes" needs Admin,
        json(target String) -> ChangeResponse,
        by dunlin_members::tickets::revoke, client revoke_ticket;

    /// Lists the hosts that wait on the members' LANs, and the clusters that an empty node has found.
    Lan: GET "/v1/lan" in "nodes" needs ReadAll,
        json() -> LanStatus,
        by dunlin_members::lan::status, client lan;

    /// Admits waiting hosts. Each joins once it has agreed itself.
    Admit: POST "/v1/lan/admissions" in "nodes" needs Admin,
        json(body AdmitRequest) -> AdmittedHosts,
        by dunlin_members::lan::admit, client admit;

    /// Stores a program or a package on the answering node, for an upgrade. Returns its digest and size.
    UploadProgram: POST "/v1/upgrade/files" in "nodes" needs Admin,
        file() -> UpgradeFile,
        by dunlin_members::upgrade::upload;

    /// Upgrades all nodes, step by step, to files that the answering node has stored.
    StartUpgrade: POST "/v1/upgrade" in "nodes" needs Admin,
        json(body Upgrade) -> UpgradeStatus,
        by dunlin_members::upgrade::start, client start_upgrade;

    /// Returns the progress of the last upgrade.
    UpgradeProgress: GET "/v1/upgrade" in "nodes" needs ReadAll,
        json() -> UpgradeStatus,
        by dunlin_members::upgrade::status, client upgrade;

    /// Lets no further node upgrade.
    CancelUpgrade: DELETE "/v1/upgrade" in "nodes" needs Admin,
        json() -> ChangeResponse,
        by dunlin_members::upgrade::cancel, client cancel_upgrade;

    /// Lists the floating addresses with their holders.
    Addresses: GET "/v1/addresses" in "nodes" needs Read,
        json() -> AddressList,
        by dunlin_members::addresses::list, client addresses;

    /// Adds a floating address. Refused if no node is in its subnet, or another device uses it.
    AddAddress: PUT "/v1/addresses/{name}" in "nodes" needs Admin,
        json(target String) -> ChangeResponse,
        by dunlin_members::addresses::add, client add_address;

    /// Removes a floating address.
    RemoveAddress: DELETE "/v1/addresses/{name}" in "nodes" needs Admin,
        json(target String) -> ChangeResponse,
        by dunlin_members::addresses::remove, client remove_address;

    /// Lists the private networks, and the path that packets take between each pair of their nodes.
    ListPrivateNetworks: GET "/v1/private-networks" in "nodes" needs Read,
        json() -> PrivateNetworks,
        by dunlin_members::private::list, client private_networks;

    /// Declares a subnet private. Container traffic between its hosts is then not encrypted.
    AddPrivateNetwork: POST "/v1/private-networks" in "nodes" needs Admin,
        json(body PrivateNetworkRequest) -> ChangeResponse,
        by dunlin_members::private::add, client add_private_network;

    /// Ends the declaration of a private network.
    RemovePrivateNetwork: POST "/v1/private-networks/remove" in "nodes" needs Admin,
        json(body PrivateNetworkRequest) -> ChangeResponse,
        by dunlin_members::private::remove, client remove_private_network;

    /// Returns the node's cluster and the result of its last attempt to join another.
    JoinStatus: GET "/v1/join" in "nodes" needs Admin,
        json() -> JoinStatus,
        by dunlin_members::join::status, client join_status;

    /// Moves the node to the ticket's cluster. Refused if the node has services, secrets or configs, or knows other
    /// nodes. If that cluster does not admit the node, it returns to its previous cluster.
    Join: POST "/v1/join" in "nodes" needs Admin,
        json(body JoinRequest) -> ChangeResponse,
        by dunlin_members::join::ask;

    /// The node leaves the cluster permanently, and its daemon stops.
    Leave: POST "/v1/leave" in "nodes" needs Admin,
        json(query LeaveQuery) -> ChangeResponse,
        by dunlin_members::node::leave, client leave;

    /// Hands over the replicas that other nodes can run, and accepts no new ones until the daemon restarts. Responds
    /// immediately.
    Pause: POST "/v1/pause" in "nodes" needs Admin,
        json() -> ChangeResponse,
        by dunlin_members::pause::pause, client pause;

    /// Stops the node's replicas, dependents first, and starts none until the daemon restarts. Responds immediately;
    /// repeat it until none is left.
    Halt: POST "/v1/halt" in "nodes" needs Admin,
        json() -> HaltProgress,
        by dunlin_members::pause::halt, client halt;

    /// Checks the setup of the contacted node.
    Doctor: GET "/v1/doctor" in "nodes" needs ReadAll,
        json() -> DoctorReport,
        by dunlin_members::node::doctor, client doctor;

    /// Streams the events of all nodes in time order, one record per line.
    Events: GET "/v1/events" in "nodes" needs Read,
        lines(query EventQuery) -> EventRecord,
        by dunlin_monitor::operations::events::stream, client events;
} } }
