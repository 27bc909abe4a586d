//! A cluster in this process, with the daemon's operations and engines, and volumes in real folders. Replicas are only
//! records, and messages arrive at once.

mod command_line;
mod docker_engine;
mod host;
mod interruptions;
mod node;
mod world;

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_api::{Empty, ExecFrame, Operation, ProjectQuery, op};
use dunlin_base::streams::Stream;
use dunlin_base::streams::frames::Frames;
use dunlin_base::{Answer, ByteStream, Call, Caller, Upload};
use dunlin_data::Data;
use dunlin_data::operations::volumes;
use dunlin_docker::{Access, Origin};
use dunlin_services::{Services, items, projects, tags};
use dunlin_state::model::ImageRef;
use futures::{StreamExt as _, stream};
use serde_json::{Value, json};
use tokio::process::Command;
use tokio_util::io::StreamReader;
use tokio_util::sync::CancellationToken;

use self::node::Daemon;
pub(crate) use self::node::Unused;
pub(crate) use self::world::MOMENTS;
use self::world::World;
use crate::cluster::{Cluster, Ended, LEAF, NODES, Replica, Said, output, text_of, typed};
use crate::file::File;
use crate::{fronts, stack};

/// The real time in which an operation that waits sees a tenth of a second pass.
const TICK: Duration = Duration::from_millis(20);

pub(crate) struct Memory {
    world: World,
    seed: u64,
    unused: Rc<Unused>,
    daemons: RefCell<Vec<Daemon>>,
    /// The node that gets the commands.
    pub(crate) front: Cell<usize>,
    /// Whether the daemons look for repositories.
    follows_git: Cell<bool>,
    pub(crate) folder: PathBuf,
    /// Not in `folder`, which may be below `/dev`, where every host has files of its own.
    disk: tempfile::TempDir,
    /// An export stands for a backup, whose keys take a second to derive.
    saved: RefCell<Vec<u8>>,
}

fn caller() -> Caller {
    Caller::local("model".to_owned())
}

impl Memory {
    /// Operations and storage read the real clock. With `has_real_dates` the engines do too, as in a daemon; otherwise
    /// each wait puts them further ahead.
    pub(crate) async fn start(
        seed: u64,
        folder: &Path,
        unused: Rc<Unused>,
        has_real_dates: bool,
    ) -> Self {
        let (world, mut daemons) = (World::new(), Vec::new());
        world.lock().has_real_dates = has_real_dates;
        for index in 0..NODES.len() {
            daemons.push(node::start(&world, (seed, index), folder, &unused, false).await);
        }
        world.lock().form();
        Self {
            world,
            seed,
            unused,
            daemons: daemons.into(),
            front: Cell::new(0),
            follows_git: Cell::new(false),
            folder: folder.to_owned(),
            disk: tempfile::tempdir().expect("a folder is made"),
            saved: RefCell::default(),
        }
    }

    fn daemon(&self) -> Daemon {
        self.daemons.borrow()[self.front.get()].clone()
    }

    fn services(&self) -> Services {
        self.daemon().services
    }

    pub(crate) fn members(&self) -> dunlin_members::Members {
        self.daemon().members
    }

    pub(crate) fn size(&self) -> usize {
        self.daemons.borrow().len()
    }

    /// Every replica that a node has ever started.
    pub(crate) fn started(&self) -> Vec<Replica> {
        let world = self.world.lock();
        let each = world.nodes.iter().flat_map(|node| &node.lasting.started);
        each.cloned().collect()
    }

    /// Adds a leaf, which is the site `shop`.
    pub(crate) async fn add_leaf(&self) {
        self.record_roles().await;
        let leaf = node::start(
            &self.world,
            (self.seed, LEAF),
            &self.folder,
            &self.unused,
            false,
        )
        .await;
        self.daemons.borrow_mut().push(leaf);
        self.world.lock().dial(LEAF, 0);
    }

    /// Also tells the nodes which of them may fetch.
    pub(crate) async fn follow_git(&self) {
        self.record_roles().await;
        self.follows_git.set(true);
        self.daemons
            .borrow()
            .iter()
            .for_each(|daemon| self.run_git(daemon));
    }

    fn run_git(&self, daemon: &Daemon) {
        if self.follows_git.get() {
            daemon.spawn(dunlin_services::git::follow(
                daemon.services.clone(),
                CancellationToken::new(),
            ));
        }
    }

    async fn record_roles(&self) {
        let written = self
            .services()
            .engine
            .propose(&caller(), self.unused.roles.clone())
            .await;
        written.expect("an admin records roles");
    }

    /// Lets both the cluster's time and real time pass.
    pub(crate) async fn pause(&self) {
        self.ticking(tokio::time::sleep(5 * TICK)).await;
    }

    async fn ticking<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = Box::pin(work);
        loop {
            match tokio::time::timeout(TICK, &mut work).await {
                Ok(done) => return done,
                Err(_waits) if self.world.lock().awaits_rollback() => {
                    self.world.lock().advance(TICK.as_millis() as u64)
                }
                Err(_waits) => self.world.lock().advance(100),
            }
        }
    }

    /// Performs an operation that exchanges frames, and returns its output.
    pub(crate) async fn transfer<O: Operation>(
        &self,
        function: impl AsyncFn(&Data, Upload<O>) -> Answer<ByteStream>,
        target: &str,
        query: Value,
        input: Vec<ExecFrame>,
    ) -> Said<Vec<u8>> {
        let input = stream::iter(input)
            .map(|frame| Ok(frame.encode()))
            .chain(stream::pending());
        let call = Call::new(
            caller(),
            fronts::target::<O>(target),
            typed(query),
            input.boxed(),
        )
        .map_err(text_of)?;
        self.ticking(async {
            let pieces = function(&self.services().data, call)
                .await
                .map_err(text_of)?;
            let (mut frames, mut output) = (Frames::new(StreamReader::new(pieces)), Vec::new());
            while let Ok(Some(frame)) = frames.next().await {
                match frame {
                    ExecFrame::Output(bytes) => output.extend(bytes),
                    ExecFrame::Exit(_) => return Ok(output),
                    ExecFrame::Failed(error) => return Err(text_of(error)),
                    _ => {}
                }
            }
            Err("the stream has no end".to_owned())
        })
        .await
    }
}

impl Cluster for Memory {
    async fn call<O: Operation>(
        &self,
        function: impl AsyncFn(&Services, Call<O>) -> Answer<O::Response>,
        target: O::Target,
        body: O::Body,
        query: O::Query,
    ) -> Said<O::Response> {
        let call = Call::new(caller(), target, query, body).map_err(text_of)?;
        self.ticking(function(&self.services(), call))
            .await
            .map_err(text_of)
    }

    async fn docker(&self) -> Stream {
        let (near, far) = tokio::io::duplex(1 << 16);
        let access = Access {
            caller: caller(),
            origin: Origin::Client,
            has_engine: true,
        };
        self.daemon().spawn(dunlin_docker::serve(
            self.daemon().docker,
            access,
            Box::new(far),
        ));
        Box::new(near)
    }

    async fn command(&self, command: &mut Command) -> Ended {
        let socket = self.services().info.api.clone();
        if !socket.exists() {
            self.daemon().serve_api(&socket);
        }
        command.env("DUNLIN_HOST", format!("unix://{}", socket.display()));
        self.ticking(output(command)).await
    }

    async fn deploy(&self, file: &File, accept: &[&str]) -> Said {
        command_line::deploy(self, file, accept).await
    }

    async fn deploy_stack(&self, file: &File, prune: bool) -> Said {
        self.ticking(stack::deploy(self, file, prune)).await
    }

    async fn post_project(&self, query: ProjectQuery, archive: Vec<u8>) -> Said {
        let call = Upload::<op::DeployProject>::new(
            caller(),
            (),
            query,
            stream::iter([Ok(Bytes::from(archive))]).boxed(),
        )
        .map_err(text_of)?;
        self.ticking(projects::take(&self.services(), call))
            .await
            .map(fronts::notes)
            .map_err(text_of)
    }

    async fn import(&self, volume: &str, archive: Vec<u8>, force: bool) -> Said {
        let input = vec![ExecFrame::Input(archive.into()), ExecFrame::InputEnd];
        self.transfer::<op::ImportVolume>(volumes::import, volume, json!({"force": force}), input)
            .await
            .map(|_| String::new())
    }

    async fn save(&self, volume: &str) -> Said {
        self.saved.replace(
            self.transfer::<op::ExportVolume>(volumes::export, volume, json!({}), Vec::new())
                .await?,
        );
        Ok(String::new())
    }

    async fn restore(&self, volume: &str) -> Said {
        let saved = self.saved.borrow().clone();
        self.import(volume, saved, true).await
    }

    async fn relocate(&self, volume: &str, node: usize) -> Said {
        self.transfer::<op::MoveVolume>(
            volumes::relocate,
            volume,
            json!({"node": NODES[node]}),
            Vec::new(),
        )
        .await
        .map(|_| String::new())
    }

    async fn push(&self, project: &str, content: u32) -> Said {
        let key = ImageRef::pushed_key(project, self.image()).expect("the name is valid");
        let record = json!({"value": data_encoding::BASE64.encode(self.image().as_bytes()), "labels": {ImageRef::PUSHED: format!("sha256:{content:064x}")}});
        self.call::<op::PutConfig>(items::configs::put, key, typed(record), Empty {})
            .await
            .map(fronts::notes)
    }

    async fn poll(&self, service: &str) -> Said {
        let (near, far) = tokio::io::duplex(1 << 16);
        self.ticking(tags::look_at_tag(
            &self.services(),
            Box::new(far),
            typed(json!(service)),
            Default::default(),
            "model".to_owned(),
        ))
        .await;
        match Frames::new(near).next().await {
            Ok(Some(ExecFrame::Exit(_))) => Ok(String::new()),
            other => Err(format!("{other:?}")),
        }
    }

    async fn leave_volume(&self, node: usize, _stack: &str, name: &str) -> PathBuf {
        let folder = docker_engine::volume(&self.folder.join(NODES[node]), name);
        std::fs::create_dir_all(&folder).expect("the folder is made");
        folder
    }

    async fn set_away(&self, node: usize, is_away: bool) {
        self.world.lock().set_away(node, is_away);
    }

    async fn replicas(&self, project: &str, node: usize) -> Vec<Replica> {
        let mut all = self.world.lock().replicas(node);
        all.retain(|one| one.namespace == project);
        all
    }

    async fn wait(&self) {
        for _ in 0..5 {
            self.world.lock().advance(200);
            if self.world.lock().awaits_rollback() {
                tokio::time::sleep(Duration::from_millis(200)).await;
            } else if self.world.lock().is_busy() {
                tokio::time::sleep(2 * TICK).await;
            }
        }
    }

    fn image(&self) -> &str {
        "localhost:1/app:1"
    }

    fn has_processes(&self) -> bool {
        true
    }

    fn in_memory(&self) -> Option<&Memory> {
        Some(self)
    }

    fn disk(&self) -> Option<PathBuf> {
        Some(self.disk.path().to_owned())
    }
}
