//! The top-level keys of a file, and the resources that it declares for services.

use super::{Section, no, pass, skip, yes};

pub const TOP: Section = Section {
    path: "(top level)",
    keys: &[
        yes(
            "name",
            "the project's name; prefixes volumes without a `name`",
        ),
        yes(
            "services",
            "a service whose name is not a DNS label (`web_app`) is called `web-app`, and is found by both names",
        ),
        yes("volumes", ""),
        yes("x-dunlin", ""),
        pass("version", "it is obsolete"),
        yes(
            "networks",
            "services that share one reach each other by name",
        ),
        yes(
            "configs",
            "written before the services, into the project's namespace",
        ),
        yes("secrets", "likewise"),
        skip("models", ""),
        yes("include", ""),
        no(
            "jobs",
            "Dunlin's jobs are services: move each to `services`, and replace its `triggers` with `x-dunlin.schedule`, or with `x-dunlin: {job: {manual: true}}` for `dunlin job run`",
        ),
    ],
};

pub const INCLUDE: Section = Section {
    path: "include[]",
    keys: &[
        yes("path", ""),
        yes("project_directory", ""),
        yes("env_file", ""),
    ],
};

pub const TOP_SECRET: Section = Section {
    path: "secrets.<name>",
    keys: &[
        yes("file", "at most 500 KiB, text or not"),
        yes("environment", ""),
        yes(
            "external",
            "exists already, in the project's namespace or else in `default`",
        ),
        yes("name", ""),
        yes("labels", ""),
        skip("driver", "secrets are kept by the cluster itself"),
        skip("driver_opts", ""),
        skip("template_driver", ""),
    ],
};

pub const TOP_CONFIG: Section = Section {
    path: "configs.<name>",
    keys: &[
        yes("file", "at most 500 KiB, text or not"),
        yes("environment", ""),
        yes("content", ""),
        yes(
            "external",
            "exists already, in the project's namespace or else in `default`",
        ),
        yes("name", ""),
        yes("labels", ""),
        skip("template_driver", ""),
    ],
};

pub const TOP_DUNLIN: Section = Section {
    path: "x-dunlin",
    keys: &[
        yes("namespace", "of the services; default: the project's own"),
        yes(
            "per",
            "`site` or `node`: each gets [an instance](../guides/fleet.md) of the project",
        ),
        yes("together", "default for all services that do not set it"),
        yes(
            "home",
            "the [directory](mounts.md#the-home-of-a-project) that relative mounts mean on every host; default: that of the first deploy",
        ),
        yes(
            "standby",
            "[standby copies](standby.md#standby-copies) of all volumes and folders that do not set their own, with the keys of a volume's `standby`",
        ),
        yes(
            "protect",
            "`false`: the project gets no [default copies and backups](volumes.md#default-copies-and-backups)",
        ),
        yes(
            "backup_before_update",
            "`true`: each update [begins with a backup](../guides/backups.md#before-updates) of the project, and is refused if that fails",
        ),
    ],
};

pub const TOP_VOLUME: Section = Section {
    path: "volumes.<name>",
    keys: &[
        yes(
            "name",
            "its name on the nodes; with `{{.Task.Slot}}` each replica has one of its own",
        ),
        yes(
            "external",
            "exists already, in the project's namespace or else in `default`",
        ),
        yes(
            "driver",
            "a volume driver of the container engine; each node that needs the volume makes it, except with `local`",
        ),
        yes(
            "driver_opts",
            "`{type: none, o: bind, device: PATH}` is a bind mount, also with a relative path; with others, such as those of NFS and CIFS, each node opens the volume, so replicas run anywhere",
        ),
        pass("labels", ""),
        yes("x-dunlin", ""),
    ],
};

/// The long syntax of `external`, also of networks, secrets and configs.
pub const EXTERNAL: Section = Section {
    path: "volumes.<name>.external",
    keys: &[yes("name", "")],
};

pub const VOLUME_DUNLIN: Section = Section {
    path: "volumes.<name>.x-dunlin",
    keys: &[
        yes(
            "scope",
            "`node` (the default): all replicas share it, on one node; `replica`: each slot has its own",
        ),
        yes(
            "allow_empty",
            "replicas may begin with an empty one where another node has the data; else they wait for that node",
        ),
        yes(
            "backup",
            "when it is [backed up](../guides/backups.md), and where to",
        ),
        yes(
            "standby",
            "[copies on other nodes](../guides/standby.md#standby-copies)",
        ),
    ],
};

pub const VOLUME_BACKUP: Section = Section {
    path: "volumes.<name>.x-dunlin.backup",
    keys: &[
        yes(
            "schedule",
            "like `schedule` of a job; missed backups are caught up with one run",
        ),
        yes(
            "to",
            "a target of `dunlin backup target ls`; by default the one that was added first",
        ),
        yes("keep", "which backups are kept; default: all"),
        yes(
            "before",
            "a command in a running replica before its data is copied, such as `pg_dump`; the copy waits for its success",
        ),
        yes("after", "likewise, when the data is copied"),
        yes(
            "service",
            "the service that runs `before`, `after` and the command of `verify`, if several mount the volume",
        ),
        yes(
            "alone",
            "saves it without the other volumes of its project, at a moment of its own",
        ),
        yes(
            "verify",
            "how its backups are [verified](../guides/backups.md#verify)",
        ),
    ],
};

pub const BACKUP_VERIFY: Section = Section {
    path: "volumes.<name>.x-dunlin.backup.verify",
    keys: &[
        yes(
            "schedule",
            "when the newest backup is restored into scratch space; like `schedule` of a job",
        ),
        yes(
            "command",
            "runs on the restored data in the service's image, and must succeed",
        ),
    ],
};

pub const BACKUP_KEEP: Section = Section {
    path: "volumes.<name>.x-dunlin.backup.keep",
    keys: &[
        yes("last", "keeps this many of the newest backups"),
        yes(
            "hourly",
            "keeps the newest backup of each of this many hours; likewise the other periods",
        ),
        yes("daily", ""),
        yes("weekly", ""),
        yes("monthly", ""),
        yes("yearly", ""),
    ],
};

pub const STANDBY: Section = Section {
    path: "volumes.<name>.x-dunlin.standby",
    keys: &[
        yes(
            "copies",
            "copies on this many other nodes, up to 4; default 1",
        ),
        yes(
            "every",
            "how often they are brought up to date, `5s` to `7d`; default `30s`, or longer if [pauses are long](standby.md#what-a-refresh-costs)",
        ),
        yes(
            "track_blocks",
            "`true`: refreshes [read only the changed blocks](standby.md#tracking-blocks) of large files; a preview",
        ),
        yes(
            "limit",
            "bytes per second for each copy, at least `64k`; default `32m`",
        ),
        yes(
            "alone",
            "copies and promotes the volumes of its services without the rest of the project",
        ),
        yes(
            "max_age",
            "`auto` takes no older copy, `5s` to `7d`; default ten times `every`, at least `10m`",
        ),
        yes(
            "failover",
            "when the node with the data is lost, `ask` (the default): the service waits for `dunlin volume promote`; `auto`: it [switches to the newest copy](../guides/standby.md#standby-copies) automatically; `never`: no copy is offered",
        ),
    ],
};

pub const TOP_NETWORK: Section = Section {
    path: "networks.<name>",
    keys: &[
        yes("name", "never prefixed with the project's name"),
        yes(
            "external",
            "a cluster-wide network, shared by all services that declare it external",
        ),
        yes(
            "driver",
            "`bridge` and `overlay` mean the same; others are ignored",
        ),
        yes(
            "driver_opts",
            "`com.docker.network.driver.mtu`; others are ignored, with a warning",
        ),
        pass("attachable", ""),
        yes(
            "internal",
            "its containers reach services of the cluster, and nothing outside",
        ),
        yes("ipam", ""),
        pass("enable_ipv4", ""),
        yes("enable_ipv6", "on hosts with IPv6"),
        pass("labels", ""),
    ],
};

pub const IPAM: Section = Section {
    path: "networks.<name>.ipam",
    keys: &[
        yes("config", "one subnet of IPv4 and one of IPv6"),
        pass("driver", ""),
        skip("options", ""),
    ],
};

pub const IPAM_CONFIG: Section = Section {
    path: "networks.<name>.ipam.config[]",
    keys: &[
        yes(
            "subnet",
            "the subnet on each host. Where it is taken, containers without a fixed address get another subnet",
        ),
        yes("ip_range", ""),
        yes("gateway", ""),
        skip("aux_addresses", ""),
    ],
};
