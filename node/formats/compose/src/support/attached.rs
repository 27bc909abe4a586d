//! Resources attached to a service: files, ports, volumes, variables.

use super::{Section, pass, skip, yes};

/// A secret or config of a service in long syntax.
pub const FILE_MOUNT: Section = Section {
    path: "services.<name>.secrets[]",
    keys: &[
        yes("source", ""),
        yes("target", "for processes a file name"),
        yes("uid", "default: the process's user, in containers 0"),
        yes("gid", "likewise"),
        yes("mode", "default `0400` for processes, `0444` in containers"),
    ],
};

pub const DEPENDS_ON: Section = Section {
    path: "services.<name>.depends_on.<service>",
    keys: &[
        yes("condition", ""),
        yes("required", ""),
        yes("restart", ""),
    ],
};

pub const PORT: Section = Section {
    path: "services.<name>.ports[]",
    keys: &[
        yes("target", ""),
        yes("published", "one port; of a range the first"),
        yes("host_ip", ""),
        yes("protocol", ""),
        yes(
            "mode",
            "`ingress`: every node answers; `host`: only the nodes with a replica",
        ),
        pass("name", ""),
        yes(
            "app_protocol",
            "how [HTTP routes](https.md#protocols) speak to the port: `h2c`, `grpc` or `https`",
        ),
    ],
};

pub const VOLUME: Section = Section {
    path: "services.<name>.volumes[]",
    keys: &[
        yes("type", "`volume`, `bind` or `tmpfs`"),
        yes("source", ""),
        yes("target", ""),
        yes("read_only", ""),
        yes("x-dunlin", ""),
        pass("consistency", ""),
        yes("bind", ""),
        yes("volume", ""),
        yes("tmpfs", ""),
        skip("image", ""),
    ],
};

pub const MOUNT_BIND: Section = Section {
    path: "services.<name>.volumes[].bind",
    keys: &[
        yes("propagation", ""),
        yes("selinux", ""),
        yes("create_host_path", ""),
        skip("recursive", ""),
    ],
};

pub const MOUNT_VOLUME: Section = Section {
    path: "services.<name>.volumes[].volume",
    keys: &[
        yes("nocopy", ""),
        yes("subpath", "on nodes with Docker 26 or later"),
        pass("labels", ""),
    ],
};

pub const BIND_DUNLIN: Section = Section {
    path: "services.<name>.volumes[].x-dunlin",
    keys: &[yes(
        "shared",
        "for `type: bind`: all nodes have the same files there, as on a network file system, so replicas run anywhere",
    )],
};

pub const ENV_FILE: Section = Section {
    path: "services.<name>.env_file[]",
    keys: &[yes("path", ""), yes("required", ""), yes("format", "")],
};

/// A network of a service in long syntax.
pub const SERVICE_NETWORK: Section = Section {
    path: "services.<name>.networks.<network>",
    keys: &[
        yes("aliases", "aliases of the service, in all of its networks"),
        yes(
            "ipv4_address",
            "the replica's address on its host; services of the network stay on that node",
        ),
        yes("ipv6_address", "likewise"),
        yes(
            "use_service_name_alias",
            "`false` is refused: a service answers to its name in all of its networks",
        ),
        skip("link_local_ips", ""),
        skip("mac_address", "use `mac_address` of the service"),
        skip("driver_opts", ""),
        skip("interface_name", ""),
        pass("gw_priority", ""),
        pass("priority", ""),
    ],
};
