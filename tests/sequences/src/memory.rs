//! A cluster in this process, with the daemon's operations and engines, and volumes in real folders. Replicas are only
//! records, and messages arrive at once.

mod command_line;
mod docker_engine;
mod node;
mod world;

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use dunlin_api::{Empty, ExecFrame, Operation, ProjectQuery, op};
use dunlin_base::streams::Stream;
use dunlin_base::streams::frames::Frames;
use dunlin_base::{Answer, ByteStream, Call, Caller, Upload};
use dunlin_data::Data;
use dunlin_data::operations::volumes;
use dunlin_docker::{Access, Docker, Origin};
use dunlin_services::{Services, items, projects, tags};
use dunlin_state::model::{ImageRef, VolumeId};
use futures::{StreamExt as _, stream};
use serde_json::{Value, json};

pub(crate) use self::node::Unused;
use self::world::World;
use crate::cluster::{Cluster, NODES, Replica, Said, text_of, typed};
use crate::file::File;
use crate::{fronts, stack};

/// The real time in which an operation that waits sees a tenth of a second pass.
const TICK: Duration = Duration::from_millis(20);

pub(crate) struct Memory {
    world: World,
    services: Services,
    docker: Docker,
    folder: PathBuf,
    /// Not in `folder`, which may be below `/dev`, where every host has files of its own.
    disk: tempfile::TempDir,
    /// An export stands for a backup, whose keys take a second to derive.
    saved: RefCell<Vec<u8>>,
}

fn caller() -> Caller {
    Caller::local("model".to_owned())
}

impl Memory {
    pub(crate) async fn start(seed: u64, folder: &Path, unused: &Unused) -> Self {
        let (world, mut fronts) = (World::new(), Vec::new());
        for (index, name) in NODES.iter().enumerate() {
            fronts.push(node::start(&world, (seed, index), &folder.join(name), unused).await);
        }
        world.lock().form();
        let (services, docker) = fronts.swap_remove(0);
        Self {
            world,
            services,
            docker,
            folder: folder.to_owned(),
            disk: tempfile::tempdir().expect("a folder is made"),
            saved: RefCell::default(),
        }
    }

    async fn ticking<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = Box::pin(work);
        loop {
            match tokio::time::timeout(TICK, &mut work).await {
                Ok(done) => return done,
                Err(_waits) => self.world.lock().advance(100),
            }
        }
    }

    /// Performs an operation on a volume that exchanges frames, and returns its output.
    async fn transfer<O: Operation<Target = VolumeId>>(
        &self,
        function: impl AsyncFn(&Data, Upload<O>) -> Answer<ByteStream>,
        volume: &str,
        query: Value,
        input: Vec<ExecFrame>,
    ) -> Said<Vec<u8>> {
        let input = stream::iter(input)
            .map(|frame| Ok(frame.encode()))
            .chain(stream::pending());
        let call = Call::new(caller(), typed(json!(volume)), typed(query), input.boxed())
            .map_err(text_of)?;
        self.ticking(async {
            let (mut pieces, mut output) = (
                function(&self.services.data, call).await.map_err(text_of)?,
                Vec::new(),
            );
            while let Some(Ok(piece)) = pieces.next().await {
                match Frames::new(&piece[..]).next().await {
                    Ok(Some(ExecFrame::Output(bytes))) => output.extend(bytes),
                    Ok(Some(ExecFrame::Exit(_))) => return Ok(output),
                    Ok(Some(ExecFrame::Failed(error))) => return Err(text_of(error)),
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
        self.ticking(function(&self.services, call))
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
        tokio::spawn(dunlin_docker::serve(
            self.docker.clone(),
            access,
            Box::new(far),
        ));
        Box::new(near)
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
        self.ticking(projects::take(&self.services, call))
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
            &self.services,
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

    async fn replicas(&self, _project: &str, node: usize) -> Vec<Replica> {
        self.world.lock().replicas(node)
    }

    async fn wait(&self) {
        for _ in 0..5 {
            self.world.lock().advance(200);
            // The daemon starts and performs moves in real time.
            if self.world.lock().may_move_data() {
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

    fn disk(&self) -> Option<PathBuf> {
        Some(self.disk.path().to_owned())
    }
}
