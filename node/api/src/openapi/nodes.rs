//! Nodes, their cluster, and alerts.

use crate::*;

operation! {
    /// Exchanges a user ticket for a certificate for the key of this TLS connection. Needs no certificate: the ticket's
    /// proof is the credential.
    redeem: post REDEEM in "nodes",
    takes RedeemRequest
    => Membership
}

operation! {
    /// Returns the version of the node's software.
    version: get VERSION in "nodes"
    => VersionInfo
}

operation! {
    /// Returns this OpenAPI document.
    openapi_document: get OPENAPI in "nodes"
    => Object
}

operation! {
    /// Returns the status of the contacted node.
    node: get NODE in "nodes"
    => NodeStatus
}

operation! {
    /// Lists all nodes.
    nodes: get NODES in "nodes",
    params(NodeQuery)
    => NodeList
}

operation! {
    /// Cordons, drains or re-activates a node.
    availability: post NODE_AVAILABILITY in "nodes",
    params(("node" = String, Path, description = "The node's id, a unique prefix of it, or its name")),
    takes AvailabilityRequest
    => ChangeResponse
}

operation! {
    /// Changes a node's cluster labels, which override those of its command line.
    labels: post NODE_LABELS in "nodes",
    params(("node" = String, Path, description = "The node's id, a unique prefix of it, or its name")),
    takes LabelsRequest
    => ChangeResponse
}

operation! {
    /// Changes a node's maintenance windows. The node is drained during a window and returns automatically afterwards.
    maintenance: post NODE_MAINTENANCE in "nodes",
    params(("node" = String, Path, description = "The node's id, a unique prefix of it, or its name")),
    takes MaintenanceRequest
    => ChangeResponse
}

operation! {
    /// Changes a member's role. The member need not join again.
    role: post NODE_ROLE in "nodes",
    params(("node" = String, Path, description = "The node's id, a unique prefix of it, or its name")),
    takes RoleRequest
    => RoleResponse
}

operation! {
    /// Removes a node permanently by revoking its key.
    remove_node: delete NODE_MEMBER in "nodes",
    params(("node" = String, Path, description = "The node's id, a unique prefix of it, or its name"), RemoveQuery)
    => RemovalResponse
}

operation! {
    /// Lists all changes, each with the key that made it.
    audit: get AUDIT in "nodes"
    => AuditList
}

operation! {
    /// Returns the moves that would balance the nodes, and whether rebalancing is active.
    rebalance_plan: get REBALANCE in "nodes"
    => RebalancePlan
}

operation! {
    /// Rebalances replicas now, or turns automatic rebalancing on or off.
    rebalance: post REBALANCE in "nodes",
    takes RebalanceRequest
    => ChangeResponse
}

operation! {
    /// Lists alert receivers and open alerts. A receiver's address is stored in the secret `alert.NAME`, in the
    /// namespace that the receiver watches, or in `dunlin-alerts` for all alerts.
    alerts: get ALERTS in "alerts"
    => AlertList
}

operation! {
    /// Sends a test message to a receiver.
    test_alert: post ALERT_TEST in "alerts",
    params(("namespace" = String, Path, description = "The namespace of its secret"), ("name" = String, Path, description = "Its name"))
    => ChangeResponse
}

operation! {
    /// Silences a receiver for a time.
    silence_alert: post ALERT_SILENCE in "alerts",
    params(("namespace" = String, Path, description = "The namespace of its secret"), ("name" = String, Path, description = "Its name")),
    takes SilenceRequest
    => ChangeResponse
}

operation! {
    /// Sends a test line to a log target. A target's address is stored in the secret `logs.NAME`, in the namespace that
    /// it gets logs from, or in `dunlin-logs` for all namespaces.
    test_log_target: post LOG_TARGET_TEST in "alerts",
    params(("namespace" = String, Path, description = "The namespace of its secret"), ("name" = String, Path, description = "Its name"))
    => ChangeResponse
}

operation! {
    /// Returns this node's metrics for Prometheus. Service metrics are limited to the namespaces that the caller may
    /// read.
    metrics: get METRICS in "nodes"
    => String "text/plain"
}

operation! {
    /// Creates a ticket that admits a host or a person.
    ticket: post TICKET in "nodes",
    takes TicketRequest
    => Ticket
}

operation! {
    /// Returns the node's cluster and the result of its last attempt to join another.
    join_status: get JOIN in "nodes"
    => JoinStatus
}

operation! {
    /// Moves the node to the ticket's cluster. Refused if the node has services, secrets or configs, or knows other
    /// nodes. If that cluster does not admit the node, it returns to its previous cluster.
    join: post JOIN in "nodes",
    takes JoinRequest
    => ChangeResponse
}

operation! {
    /// The node leaves the cluster permanently, and its daemon stops.
    leave: post LEAVE in "nodes"
    => ChangeResponse
}

operation! {
    /// Hands over the replicas that other nodes can run, and accepts no new ones until the daemon restarts. Responds
    /// immediately.
    pause: post PAUSE in "nodes"
    => ChangeResponse
}

operation! {
    /// Checks the setup of the contacted node.
    doctor: get DOCTOR in "nodes"
    => DoctorReport
}

operation! {
    /// Streams the events of all nodes in time order, one record per line.
    events: get EVENTS in "nodes",
    params(EventQuery)
    => EventRecord "application/x-ndjson"
}
