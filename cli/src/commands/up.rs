//! `dunlin up`

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use dunlin_api::Exit;
use dunlin_api::client::Host;
use dunlin_node::handover::{HOLD, MAX_HOLD};
use dunlin_node::runtime::KEEP_LOGS;
use dunlin_node::{
    ClusterError, Consent, DnsChoice, End, Profile, QUIET_CHECKS, UpConfig, UpError,
};
use dunlin_state::model::{Cidr, RuntimeKind};
use dunlin_state::route::METERED_LABEL;
use tracing_subscriber::EnvFilter;

use super::context::io_ticket;
use crate::args::Global;
use crate::context::{default_data_dir, default_socket};
use crate::failure::Failure;
use crate::words;
use http_proxy::HttpProxyArgs;
use images::ImageArgs;

mod again;
mod http_proxy;
mod images;
mod log;
mod trial;

/// The daemon's worker threads. It mostly waits for the network and disks. Two let one thread serve while the other
/// decides; more would only cost memory on small hosts.
const WORKERS: usize = 2;

/// Arguments of `dunlin up`.
#[derive(Debug, Args)]
pub struct UpArgs {
    /// Where the node keeps its key, its state and its workloads
    /// [default: /var/lib/dunlin as root, else ~/.local/share/dunlin]
    #[arg(long, value_name = "DIRECTORY", env = "DUNLIN_DATA_DIR")]
    pub data_dir: Option<PathBuf>,
    /// Name of this node [default: the host's name]
    #[arg(long)]
    pub name: Option<String>,
    /// The address at which other nodes reach this node [default: detected, and updated when it changes]
    #[arg(long, value_name = "IP")]
    pub advertise: Option<IpAddr>,
    /// Membership uses this port (UDP), the control plane the next (UDP and TCP), connections to
    /// replicas the one after that (UDP)
    #[arg(long, default_value_t = 7400, value_name = "BASE")]
    pub port: u16,
    /// Where the API listens [default: where commands look for it: unix:///run/dunlin/api.sock as
    /// root, else in the user's runtime directory; with another --data-dir, api.sock in it]
    #[arg(long, value_name = "URL")]
    pub api: Option<String>,
    /// Let the members of this group use the API's socket, besides root and this user
    #[arg(long, value_name = "NAME")]
    pub api_group: Option<String>,
    /// Also serve the API at this address, over TLS, to clients with a certificate (`dunlin context add`)
    #[arg(long, value_name = "ADDR:PORT")]
    pub api_listen: Option<SocketAddr>,
    /// Serve metrics to Prometheus at this address, over plain HTTP and without a login
    #[arg(long, value_name = "ADDR:PORT")]
    pub metrics: Option<SocketAddr>,
    /// Add this service label to the metrics of replicas; may be repeated
    #[arg(long, value_name = "LABEL", requires = "metrics")]
    pub metrics_label: Vec<String>,
    /// How long to keep the logs of replicas that are gone (`dunlin logs --previous`), up to 256 MB; 0 keeps none
    /// [default: 7d]
    #[arg(long, value_name = "TIME", value_parser = words::duration)]
    pub keep_logs: Option<Duration>,
    /// Options for keeping and sharing images.
    #[command(flatten)]
    pub images: ImageArgs,
    /// Join a cluster with this ticket: the ticket itself, a file that holds it, or `-` for standard input. With
    /// `auto` or `auto:CLUSTER`, an empty host joins the cluster on its LAN once that admits it
    #[arg(
        long,
        value_name = "TICKET",
        env = "DUNLIN_TICKET",
        hide_env_values = true
    )]
    pub join: Option<String>,
    /// The runtimes that start replicas on this node
    #[arg(long, value_enum, default_value_t = RuntimeChoice::Auto)]
    pub runtime: RuntimeChoice,
    /// A label of this node
    #[arg(long, value_name = "KEY=VALUE", value_parser = words::pair)]
    pub label: Vec<(String, String)>,
    /// Failure-detection timing
    #[arg(long, value_enum, default_value_t = ProfileChoice::Lan)]
    pub profile: ProfileChoice,
    /// Do not look for peers on the local network
    #[arg(long)]
    pub no_mdns: bool,
    /// Do not let `dunlin upgrade` replace this host's program
    #[arg(long, env = "DUNLIN_NO_UPGRADES", value_parser = clap::builder::FalseyValueParser::new())]
    pub no_upgrades: bool,
    /// The part of this process in the trial of a new program
    #[arg(long, hide = true, value_enum)]
    upgrade_role: Option<trial::Role>,
    /// This host pays for its traffic to other sites: probe less, relay nothing, and leave scheduled backups and standby
    /// copies for the night. Sets the label metered=true
    #[arg(long)]
    pub metered: bool,
    /// Join as a leaf: a full peer within its site (the label zone), which gets only that site's share of the state
    #[arg(long)]
    pub leaf: bool,
    /// The most that this node passes on for members that cannot reach each other, such as 100mbit; 0 relays nothing
    /// [default: 1gbit]
    #[arg(long, value_name = "RATE", value_parser = words::bit_rate)]
    pub relay_limit: Option<u64>,
    /// Do not ask the router to forward a port when a member is reached only through a relay
    #[arg(long)]
    pub no_port_mapping: bool,
    /// The network of 65,536 addresses for the virtual addresses of services on this node [default: 10.93.0.0/16;
    /// without CAP_NET_ADMIN, a part of 127.0.0.0/8]
    #[arg(long, value_name = "CIDR")]
    pub vip_cidr: Option<Cidr>,
    /// How long to keep the listening sockets open after this daemon stops, for the next daemon with the same data
    /// directory, so that clients wait instead of being refused; 0s refuses at once [default: 5s]
    #[arg(long, value_name = "TIME", value_parser = hold)]
    pub hand_over: Option<Duration>,
    /// Answer DNS queries here, over UDP and TCP; `off` disables it [default: port 53 of the first virtual address if
    /// permitted, else 127.0.0.1:5300]
    #[arg(long, value_name = "ADDR:PORT", value_parser = dns_choice)]
    pub dns: Option<DnsChoice>,
    /// The domain of service names [default: dunlin.internal]
    #[arg(long, value_name = "DOMAIN")]
    pub dns_suffix: Option<String>,
    /// Forward other DNS queries to this resolver; may be repeated [default: the resolvers in /etc/resolv.conf]
    #[arg(long, value_name = "ADDR", value_parser = upstream)]
    pub upstream_dns: Vec<SocketAddr>,
    /// The HTTP proxy.
    #[command(flatten)]
    pub http_proxy: HttpProxyArgs,
    /// Move a damaged state file aside and fetch the state from peers
    #[arg(long)]
    pub recover: bool,
    /// The format of log lines
    #[arg(long, value_enum, default_value_t = LogFormat::Text)]
    pub log_format: LogFormat,
    /// The log level: error, warn, info, debug, trace, or a filter such as info,dunlin_core=debug
    #[arg(
        long,
        default_value = "info",
        env = "DUNLIN_LOG",
        value_name = "FILTER"
    )]
    pub log_level: String,
}

fn hold(text: &str) -> Result<Duration, String> {
    let time = words::duration(text)?;
    match time <= MAX_HOLD {
        true => Ok(time),
        false => Err(format!("at most {} s", MAX_HOLD.as_secs())),
    }
}

fn dns_choice(text: &str) -> Result<DnsChoice, String> {
    if text == "off" {
        return Ok(DnsChoice::Off);
    }
    let wrong = "use an address and a port such as 127.0.0.1:5300 or [::1]:5300, or off";
    text.parse()
        .map(DnsChoice::At)
        .map_err(|_not| wrong.to_owned())
}

/// Reads the address of a resolver, with a port if it is not 53.
fn upstream(text: &str) -> Result<SocketAddr, String> {
    let alone = text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, 53));
    alone
        .or_else(|_more| text.parse())
        .map_err(|_not| "use an address such as 9.9.9.9 or 192.168.1.1:5353".to_owned())
}

/// A choice of runtimes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RuntimeChoice {
    /// Host processes only
    Process,
    /// Docker or Podman only
    Docker,
    /// Both, if available
    Auto,
}

/// A choice of timing presets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ProfileChoice {
    /// Hosts on one network, round trips under 50 ms
    Lan,
    /// Hosts across the internet, round trips up to 500 ms
    Wan,
    /// Daemons on one host, for demos and tests
    Local,
}

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Human-readable text
    Text,
    /// One JSON object per line
    Json,
}

pub fn run(args: UpArgs, global: &Global) -> Result<Exit, Failure> {
    log_to_stderr(&args)?;
    if args.join.as_deref().is_some_and(is_in_words) {
        tracing::warn!(
            "every local user can read the ticket on this daemon's command line: give it as a file (--join FILE), on standard input (--join -) or in DUNLIN_TICKET"
        );
    }
    let watches = args.upgrade_role == Some(trial::Role::Watcher);
    let config = config(args, global)?;
    again::adopt_children();
    if watches {
        return trial::watch(&config);
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(WORKERS)
        // Without optimisation, every call keeps several copies of its futures on the stack.
        .thread_stack_size(if cfg!(debug_assertions) {
            16 << 20
        } else {
            2 << 20
        })
        .enable_all()
        .build()
        .map_err(|source| Failure::System {
            message: "cannot start threads".to_owned(),
            source,
        })?;
    let (end, open) = runtime
        .block_on(dunlin_node::run(config))
        .map_err(failure)?;
    if let Some(connections) = open {
        connections.finish_in_background(runtime);
    }
    match end {
        End::Upgrade => Err(trial::begin()),
        End::Restart => Err(again::restart(&std::env::current_exe().unwrap_or_default())),
        End::Asked | End::Left => Ok(Exit::Ok),
    }
}

/// Whether the ticket itself, not a file name, appears on this process's command line.
fn is_in_words(join: &str) -> bool {
    let shows = |word: OsString| word.to_string_lossy().ends_with(join);
    join.starts_with("dunlin2-") && std::env::args_os().any(shows)
}

/// Invalid arguments and a foreign cluster get their own exit codes.
fn failure(error: UpError) -> Failure {
    let message = error.to_string();
    match error {
        UpError::Ticket(_)
        | UpError::TicketFile { .. }
        | UpError::NoTicketFile(_)
        | UpError::TicketOfUser
        | UpError::Name(_)
        | UpError::Suffix(_)
        | UpError::Vips(_) => Failure::usage(message),
        UpError::Cluster(ClusterError::Foreign { .. }) => Failure::Refused {
            message,
            hint: None,
        },
        _ => Failure::Ended(message),
    }
}

fn api_socket(args: &UpArgs, global: &Global) -> Result<PathBuf, Failure> {
    // `--host` means the same to the daemon as to other commands, so that one DUNLIN_HOST serves both.
    let api = match args.api.as_deref().map(str::parse).transpose()? {
        Some(Host::Tcp(_) | Host::Https(_) | Host::Ssh { .. }) => {
            return Err(Failure::usage(
                "--api is a Unix socket; for other hosts the API is served with --api-listen ADDR:PORT",
            ));
        }
        Some(Host::Unix(path)) => Some(path),
        // The TCP address of a remote cluster cannot be the daemon's socket.
        None => match global.host().map(str::parse).transpose()? {
            Some(Host::Unix(path)) => Some(path),
            Some(Host::Tcp(_) | Host::Https(_) | Host::Ssh { .. }) | None => None,
        },
    };
    Ok(match api {
        Some(path) => path,
        None => match &args.data_dir {
            // A second daemon of the same user must not compete for the first daemon's socket.
            Some(directory) if *directory != default_data_dir() => std::path::absolute(directory)
                .map_err(|source| Failure::System {
                    message: format!("cannot resolve {}", directory.display()),
                    source,
                })?
                .join("api.sock"),
            Some(_) | None => default_socket(),
        },
    })
}

fn ticket_or_consent(args: &UpArgs) -> Result<(Option<String>, Consent), Failure> {
    let is_hidden = args.no_mdns
        || matches!(args.profile, ProfileChoice::Local)
        || args.advertise.is_some_and(|ip| ip.is_loopback());
    match args.join.as_deref() {
        None | Some("" | "none") => Ok((None, Consent::None)),
        Some("-") => Ok((Some(read_ticket()?), Consent::None)),
        Some(ticket) if !Consent::is_meant(ticket) => Ok((Some(ticket.to_owned()), Consent::None)),
        Some(_) if is_hidden => Err(Failure::usage(
            "--join auto needs the LAN: leave out --no-mdns, --profile local and a loopback --advertise",
        )),
        Some(auto) => Ok((
            None,
            auto.parse()
                .map_err(|bad| Failure::usage(format!("--join: {bad}")))?,
        )),
    }
}

fn config(args: UpArgs, global: &Global) -> Result<UpConfig, Failure> {
    let (api, (join, consent)) = (api_socket(&args, global)?, ticket_or_consent(&args)?);
    Ok(UpConfig {
        consent,
        upgrades: trial::mode(&args),
        dns: args.dns.unwrap_or_default(),
        upstream_dns: args.upstream_dns,
        vip_cidr: args.vip_cidr,
        hand_over: args.hand_over.unwrap_or(HOLD),
        metrics: args.metrics,
        keep_logs: args.keep_logs.unwrap_or(KEEP_LOGS),
        images: args
            .images
            .settings(matches!(args.profile, ProfileChoice::Wan)),
        metrics_labels: args.metrics_label,
        dns_suffix: args.dns_suffix,
        data_dir: args.data_dir.unwrap_or_else(default_data_dir),
        name: args.name.map(|name| name.to_ascii_lowercase()),
        advertise: args.advertise,
        port: args.port,
        api: Some(api),
        api_group: args.api_group,
        api_listen: args.api_listen,
        join_is_standing: join.is_some() && std::env::var("DUNLIN_TICKET").ok() == args.join,
        join,
        runtime: match args.runtime {
            RuntimeChoice::Process => RuntimeKind::Process,
            RuntimeChoice::Docker => RuntimeKind::Docker,
            RuntimeChoice::Auto => RuntimeKind::Auto,
        },
        labels: labels(
            super::ticket::with_leaf(args.label, args.leaf),
            args.metered,
        )?,
        profile: match args.profile {
            ProfileChoice::Lan => Profile::Lan,
            ProfileChoice::Wan => Profile::Wan,
            ProfileChoice::Local => Profile::Local,
        },
        mdns: !args.no_mdns,
        relay_limit: args.relay_limit,
        port_mapping: !args.no_port_mapping,
        http_proxy: args.http_proxy.config()?,
        recover: args.recover,
    })
}

fn labels(
    given: Vec<(String, String)>,
    metered: bool,
) -> Result<BTreeMap<String, String>, Failure> {
    let mut labels = BTreeMap::new();
    for (key, value) in given {
        if labels.insert(key.clone(), value).is_some() {
            return Err(Failure::usage(format!("--label {key} is given twice")));
        }
    }
    if metered {
        labels.insert(METERED_LABEL.to_owned(), "true".to_owned());
    }
    Ok(labels)
}

/// Reads the ticket from standard input. Empty input is an error, since the daemon would otherwise create a new
/// cluster.
fn read_ticket() -> Result<String, Failure> {
    let ticket = io_ticket()?;
    match ticket.trim() {
        "" => Err(Failure::usage(
            "--join -: there is no ticket on standard input",
        )),
        ticket => Ok(ticket.to_owned()),
    }
}

/// A bare level applies to Dunlin's own messages. From libraries an operator needs only warnings, except at `trace`.
/// `netlink_packet_route` is limited to errors, because it warns about every kernel newer than itself.
fn filter(level: &str) -> String {
    match level {
        "off" | "error" | "warn" | "trace" => level.to_owned(),
        // A tunnel carries no multicast, so each query of mDNS on it would log an error.
        "info" | "debug" => {
            format!("warn,netlink_packet_route=error,libp2p_mdns=off,{QUIET_CHECKS},dunlin={level}")
        }
        filter => filter.to_owned(),
    }
}

fn log_to_stderr(args: &UpArgs) -> Result<(), Failure> {
    let filter = EnvFilter::try_new(filter(&args.log_level))
        .map_err(|error| Failure::usage(format!("--log-level: {error}")))?;
    let writer = log::Log::start(io::stderr()).map_err(|source| Failure::System {
        message: "cannot start threads".to_owned(),
        source,
    })?;
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        // It would report a full disk on the same stream, and panic when that fails too.
        .log_internal_errors(false)
        .with_writer(std::sync::Arc::new(writer));
    match args.log_format {
        LogFormat::Text => {
            let choice = anstream::AutoStream::choice(&io::stderr());
            log.with_ansi(choice != anstream::ColorChoice::Never).init();
        }
        LogFormat::Json => log.json().init(),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use dunlin_node::runtime::ImageSettings;

    use super::*;
    use crate::args::{Cli, Command};

    fn read(line: &str) -> Result<UpConfig, Failure> {
        let cli = Cli::try_parse_from(line.split(' ')).unwrap();
        match cli.command {
            Command::Up(args) => config(*args, &cli.global),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn words_become_a_configuration() {
        let config = read(
            "dunlin up --data-dir /d --name n1 --advertise 10.0.0.1 --port 7500 \
             --api unix:///d/x.sock --join t --runtime docker --label a=b --label c= \
             --profile wan --no-mdns --recover --dns off --dns-suffix prod.example \
             --upstream-dns 9.9.9.9 --upstream-dns [::1]:5353 --keep-images 2d \
             --keep-images-until 70% --image-rate 20mb",
        );
        let config = config.unwrap();
        assert_eq!(config.data_dir, PathBuf::from("/d"));
        assert_eq!(config.name.as_deref(), Some("n1"));
        assert_eq!(config.advertise, Some([10, 0, 0, 1].into()));
        assert_eq!(config.port, 7500);
        assert_eq!(config.api, Some(PathBuf::from("/d/x.sock")));
        assert_eq!(config.join.as_deref(), Some("t"));
        assert_eq!(config.runtime, RuntimeKind::Docker);
        assert_eq!(config.labels["a"], "b");
        assert_eq!(config.labels["c"], "");
        assert_eq!(config.profile, Profile::Wan);
        assert!(!config.mdns && config.recover);
        assert_eq!(config.dns, DnsChoice::Off);
        assert_eq!(config.dns_suffix.as_deref(), Some("prod.example"));
        let upstreams = ["9.9.9.9:53", "[::1]:5353"].map(|a| a.parse().unwrap());
        assert_eq!(config.upstream_dns, upstreams);
        let images = ImageSettings {
            keep: Duration::from_secs(2 * 86_400),
            full: 70,
            rate: Some(20 << 20),
            share: false,
            ..ImageSettings::default()
        };
        assert_eq!(config.images, images);
    }

    #[test]
    fn levels_become_filters_that_are_understood() {
        for (level, shown) in [
            (
                "info",
                &*format!(
                    "warn,netlink_packet_route=error,libp2p_mdns=off,{QUIET_CHECKS},dunlin=info"
                ),
            ),
            ("trace", "trace"),
            ("info,quinn=debug", "info,quinn=debug"),
        ] {
            assert_eq!(filter(level), shown);
            assert!(EnvFilter::try_new(filter(level)).is_ok());
        }
    }

    #[test]
    fn defaults() {
        let config = read("dunlin up").unwrap();
        assert_eq!(config.data_dir, default_data_dir());
        assert_eq!(config.port, 7400);
        assert_eq!(config.runtime, RuntimeKind::Auto);
        assert_eq!(config.images, ImageSettings::default());
        assert_eq!(config.profile, Profile::Lan);
        assert_eq!(config.dns, DnsChoice::Auto);
        let at = read("dunlin up --dns 127.0.0.1:5300").unwrap().dns;
        assert_eq!(at, DnsChoice::At("127.0.0.1:5300".parse().unwrap()));
        assert!(config.mdns && !config.recover);
    }

    #[test]
    fn a_second_daemon_has_a_socket_of_its_own() {
        if std::env::var_os("DUNLIN_HOST").is_none() {
            let config = read("dunlin up --data-dir /second").unwrap();
            assert_eq!(config.api, Some(PathBuf::from("/second/api.sock")));
        } else {
            eprintln!("skipped: DUNLIN_HOST is set");
        }
        let config = read("dunlin up --data-dir /second -H unix:///a.sock").unwrap();
        assert_eq!(config.api, Some(PathBuf::from("/a.sock")));
    }

    #[test]
    fn words_that_contradict_each_other_are_refused() {
        for line in [
            "dunlin up --label a=1 --label a=2",
            "dunlin up --api tcp://1.2.3.4:5",
        ] {
            assert_eq!(read(line).unwrap_err().exit(), Exit::Usage, "{line}");
        }
    }
}
