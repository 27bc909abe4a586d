//! Nodes, their cluster, and alerts.

use crate::*;

operation! {
    /// Turns a ticket for a person into a certificate for the key of this TLS connection. Also
    /// answered without a certificate: the ticket's proof is the credential.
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
    /// Changes when a node is worked on: it is drained then, and comes back by itself.
    maintenance: post NODE_MAINTENANCE in "nodes",
    params(("node" = String, Path, description = "The node's id, a unique prefix of it, or its name")),
    takes MaintenanceRequest
    => ChangeResponse
}

operation! {
    /// Changes what a member may do. It need not join again.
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
    /// Says which replicas would be moved so that nodes are evenly used, and whether they are.
    rebalance_plan: get REBALANCE in "nodes"
    => RebalancePlan
}

operation! {
    /// Has replicas moved so that nodes are evenly used, or says whether they move by themselves.
    rebalance: post REBALANCE in "nodes",
    takes RebalanceRequest
    => ChangeResponse
}

operation! {
    /// Lists receivers of alerts, and what is wrong now. The address of a receiver is the content of the secret
    /// `alert.NAME`, in the namespace that it hears of, or in `dunlin-alerts` for everything.
    alerts: get ALERTS in "alerts"
    => AlertList
}

operation! {
    /// Sends a message to a receiver, to see whether it arrives.
    test_alert: post ALERT_TEST in "alerts",
    params(("namespace" = String, Path, description = "The namespace of its secret"), ("name" = String, Path, description = "Its name"))
    => ChangeResponse
}

operation! {
    /// Sends a receiver nothing for a while.
    silence_alert: post ALERT_SILENCE in "alerts",
    params(("namespace" = String, Path, description = "The namespace of its secret"), ("name" = String, Path, description = "Its name")),
    takes SilenceRequest
    => ChangeResponse
}

operation! {
    /// Sends a line to a target of logs, to see whether it arrives. The address of a target is the content of the
    /// secret `logs.NAME`, in the namespace whose logs it gets, or in `dunlin-logs` for those of all.
    test_log_target: post LOG_TARGET_TEST in "alerts",
    params(("namespace" = String, Path, description = "The namespace of its secret"), ("name" = String, Path, description = "Its name"))
    => ChangeResponse
}

operation! {
    /// What this node counts, for Prometheus. Of services only those whose namespaces the caller may read.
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
    /// Where the node belongs, and what became of its last attempt to belong elsewhere.
    join_status: get JOIN in "nodes"
    => JoinStatus
}

operation! {
    /// The node goes over to the cluster of a ticket. Refused where it has services, secrets or configs, or
    /// knows other nodes. When that cluster does not let it in, it goes back.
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
    /// The node hands over what others can run and takes nothing new, until its daemon starts again. It answers
    /// at once.
    pause: post PAUSE in "nodes"
    => ChangeResponse
}

operation! {
    /// Checks the setup of the contacted node.
    doctor: get DOCTOR in "nodes"
    => DoctorReport
}

operation! {
    /// What nodes saw happen, all of them, in the order of time: one record per line.
    events: get EVENTS in "nodes",
    params(EventQuery)
    => EventRecord "application/x-ndjson"
}
