//! `dunlin cp`

mod archive;
mod name;
mod replica;
#[cfg(test)]
mod tests;

use std::io::{IsTerminal as _, stdin, stdout};
use std::path::{MAIN_SEPARATOR, Path, PathBuf};

use clap::Args;
use dunlin_api::client::ClientError;
use dunlin_api::{ErrorBody, ErrorCode, Exit};
use dunlin_files::archive::pieces;
use tokio::task::spawn_blocking;

use crate::context::Context;
use crate::failure::Failure;

use archive::Names;
use name::{Found, Source, Target};
use replica::Replica;

/// Stands for a tar archive on standard input or output.
pub(super) const STREAM: &str = "-";

/// Arguments of `dunlin cp`.
#[derive(Debug, Args)]
pub struct CpArgs {
    /// The sidecar of a pod; by default its main container
    #[arg(short, long, value_name = "NAME")]
    pub container: Option<String>,
    /// The source: a file or directory, only a directory's content if it ends in `/.`, or `-` for a tar archive
    #[arg(value_name = "[SERVICE[.SLOT]:]SOURCE")]
    pub source: String,
    /// The destination: an existing directory, or a new name
    #[arg(value_name = "[SERVICE[.SLOT]:]TARGET")]
    pub target: String,
}

/// One end of a copy.
enum End {
    Here(PathBuf),
    There(Box<Replica>, String),
    Stream,
}

/// Copies files between this host and replicas, as `docker cp` does.
pub async fn run(args: &CpArgs, context: &mut Context) -> Result<Exit, Failure> {
    if split(&args.source).is_none() && split(&args.target).is_none() {
        return Err(Failure::Usage {
            message: "neither the source nor the target is in a replica".to_owned(),
            hint: Some("write SERVICE:/PATH for a place in a replica".to_owned()),
        });
    }
    let source = end(&args.source, args, context).await?;
    let to = end(&args.target, args, context).await?;
    match (&source, &to) {
        (End::Stream, _) if stdin().is_terminal() => {
            return Err(Failure::usage("cannot read an archive from a terminal"));
        }
        (_, End::Stream) if stdout().is_terminal() => {
            return Err(Failure::usage("cannot write an archive to a terminal"));
        }
        _ => {}
    }
    let (names, place) = plan(&source, &to, (&args.source, &args.target)).await?;
    let linked = linked_file(&source, &to).await?;
    let said = match (copy(source, names, to, &place).await, linked) {
        // A file that is mounted by itself cannot become a link, but it can take the link's content.
        (Err(_), Some(file)) => {
            let (source, to) = (End::Here(file), end(&args.target, args, context).await?);
            let (names, place) = plan(&source, &to, (&args.source, &args.target)).await?;
            copy(source, names, to, &place).await?
        }
        (copied, _) => copied?,
    };
    if !said.is_empty() {
        context.out.note(said)?;
    }
    Ok(Exit::Ok)
}

/// The file behind a local link that is to replace a file.
async fn linked_file(source: &End, to: &End) -> Result<Option<PathBuf>, Failure> {
    Ok(match source {
        End::Here(link)
            if link.is_symlink() && link.is_file() && to.look(&to.path()).await? == Found::File =>
        {
            link.canonicalize().ok()
        }
        End::Here(_) | End::There(..) | End::Stream => None,
    })
}

/// Parses `SERVICE[.SLOT]:PATH` as Docker does: text that begins with a slash or a dot is a local path.
pub(super) fn split(text: &str) -> Option<(&str, &str)> {
    let (service, path) = text.split_once(':')?;
    let is_path = service.is_empty() || service.starts_with(['/', '.']);
    let is_on_drive = cfg!(windows) && Path::new(text).is_absolute();
    (!is_path && !is_on_drive).then_some((service, path))
}

async fn end(text: &str, args: &CpArgs, context: &mut Context) -> Result<End, Failure> {
    match split(text) {
        None if text == STREAM => Ok(End::Stream),
        None => Ok(End::Here(text.into())),
        Some((_, "")) => Err(Failure::usage(format!("'{text}' names no path"))),
        Some((service, path)) => {
            let replica = Replica::find(service, args.container.clone(), context).await?;
            Ok(End::There(Box::new(replica), path.to_owned()))
        }
    }
}

impl End {
    fn path(&self) -> String {
        match self {
            Self::Here(path) => path.to_string_lossy().replace(MAIN_SEPARATOR, "/"),
            Self::There(_, path) => path.clone(),
            Self::Stream => String::new(),
        }
    }

    async fn look(&self, path: &str) -> Result<Found, Failure> {
        match self {
            Self::Here(_) => Ok(archive::look(Path::new(path))),
            Self::There(replica, _) => replica.look(path).await,
            Self::Stream => Ok(Found::Directory),
        }
    }
}

/// Decides how the archive's entries are renamed, and which directory receives them.
async fn plan(
    source: &End,
    to: &End,
    (from_text, to_text): (&str, &str),
) -> Result<(Names, String), Failure> {
    let refuse = |why: &str| Failure::Refused {
        message: format!("cannot copy {from_text} to {to_text}: {why}"),
        hint: None,
    };
    let place = to.path();
    let path = match source {
        End::Stream => match to.look(&place).await? {
            Found::Directory => return Ok((Names::default(), place)),
            Found::Nothing | Found::File => return Err(refuse("an archive needs a directory")),
        },
        End::Here(_) | End::There(..) => source.path(),
    };
    let is_directory = match source.look(&path).await? {
        Found::Nothing => {
            let body = ErrorBody::new(ErrorCode::NoSuchItem, format!("there is no {from_text}"));
            return Err(ClientError::Answered(body).into());
        }
        found => found == Found::Directory,
    };
    if matches!(to, End::Stream) {
        return Ok((Names::default(), place));
    }
    let there = to.look(&place).await?;
    let read = Source::new(&path);
    let target = Target::new(&read, is_directory, &place, there).map_err(refuse)?;
    let Target { directory, name } = target;
    if there == Found::Nothing && to.look(&directory).await? != Found::Directory {
        let replica = to_text
            .split_once(':')
            .filter(|_| matches!(to, End::There(..)));
        return Err(Failure::Refused {
            message: refuse(&format!("there is no directory {directory}")).to_string(),
            hint: replica.map(|(name, _)| {
                format!("`dunlin exec {name} -- mkdir -p {directory}` creates it")
            }),
        });
    }
    let has_top = read.has_top;
    Ok((Names { has_top, name }, directory))
}

/// Streams the archive from one end to the other, buffering a few chunks. The first error is passed on and stops the
/// other steps. Returns the node's message about the copy.
async fn copy(source: End, names: Names, to: End, place: &str) -> Result<String, Failure> {
    let (sender, archive) = pieces();
    match (source, to) {
        (End::Here(path), End::There(replica, _)) => {
            let packing = spawn_blocking(move || archive::pack(&path, names.name, sender));
            let written = replica.write(place, archive).await;
            packing.await.map_err(broken)?;
            written.map(|()| String::new())
        }
        (End::There(from, path), to) => {
            let (renamed, rest) = pieces();
            let reading = from.read(&path, sender);
            let writing = async {
                match to {
                    End::Stream => archive::give(archive, tokio::io::stdout())
                        .await
                        .map_err(broken),
                    End::There(to, _) => {
                        let renaming =
                            spawn_blocking(move || archive::rename(archive, &names, renamed));
                        let written = to.write(place, rest).await;
                        renaming.await.map_err(broken)?;
                        written
                    }
                    End::Here(_) => {
                        let place = PathBuf::from(place);
                        let renaming =
                            spawn_blocking(move || archive::rename(archive, &names, renamed));
                        let unpacking = spawn_blocking(move || archive::unpack(rest, &place));
                        renaming.await.map_err(broken)?;
                        unpacking.await.map_err(broken)?.map_err(broken)
                    }
                }
            };
            let (read, written) = tokio::join!(reading, writing);
            let said = read?;
            written.map(|()| said)
        }
        (End::Stream, End::There(replica, _)) => {
            let (checked, rest) = pieces();
            let checking = spawn_blocking(move || archive::check(archive, checked));
            let mut writing = std::pin::pin!(replica.write(place, rest));
            let written = tokio::select! {
                // The writer finishes first only if it fails.
                written = &mut writing => written,
                () = archive::take(tokio::io::stdin(), sender) => writing.await,
            };
            checking.await.map_err(broken)?;
            written.map(|()| String::new())
        }
        (End::Here(_) | End::Stream, End::Here(_) | End::Stream) => Ok(String::new()),
    }
}

fn broken(source: impl Into<std::io::Error>) -> Failure {
    Failure::System {
        message: "not everything was copied".to_owned(),
        source: source.into(),
    }
}
