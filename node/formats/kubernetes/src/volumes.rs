//! The mounts of a container.

use dunlin_state::model::{
    ContainerOptions, Entry, EntryValue, ItemKind, MountOptions, PodMount, PodVolume, ServiceSpec,
    TmpfsVolume, VolumeDriver, VolumeId, VolumeMount, VolumeScope,
};

use crate::field::Field;
use crate::objects::{Object, of_kind, shortened};
use crate::workload::Workload;
use crate::{claims, items, placement, variables};

/// Limit for the files that one volume lists. Every mount has a copy of the list.
const MAX_FILES: usize = 256;

/// One entry of `volumeMounts`, and the container that gets it.
struct Mount<'m, 'a> {
    field: Field<'a>,
    target: String,
    subpath: String,
    read_only: bool,
    spec: &'m mut ServiceSpec,
    options: &'m mut ContainerOptions,
}

pub(crate) fn read<'a>(
    container: &Field<'a>,
    workload: &Workload<'a>,
    objects: &[Object<'a>],
    spec: &mut ServiceSpec,
    options: &mut ContainerOptions,
) {
    let (volumes, templates) = (
        workload.template.at("spec.volumes").list(),
        workload.root.at("spec.volumeClaimTemplates").list(),
    );
    let names = Vec::from_iter(volumes.iter().map(|volume| volume.get("name").str()));
    for field in container.get("volumeMounts").list() {
        let name = field.get("name").required();
        let (target, subpath) = (
            format!("/{}", relative(&field.get("mountPath").required())),
            variables::subpath(&field, container),
        );
        let mount = Mount {
            target,
            subpath,
            read_only: field.get("readOnly").is_true(),
            field,
            spec,
            options,
        };
        if let Some(template) = templates
            .iter()
            .find(|template| template.at("metadata.name").str() == name.str())
        {
            if let Some((claim, volume)) = claims::prepared(template, workload, objects) {
                mount.outside(&volume.spec(), &claim);
                continue;
            }
            if let Some(volume) = bound(&template.get("spec"), "", objects) {
                template.refuse(
                    format!("a claim template cannot use {}", volume.root.path),
                    &volume.skip_hint(),
                );
            }
            mount.claim(name.str(), VolumeScope::Replica);
        } else if let Some(index) = names.iter().position(|known| *known == name.str()) {
            mount.volume(&volumes[index], workload, objects);
        } else {
            name.refuse(format!("the pod has no volume '{:.64}'", name.str()), "");
        }
    }
}

pub(crate) fn relative(path: &Field<'_>) -> String {
    let parts: Vec<_> = path
        .str()
        .split('/')
        .filter(|part| !matches!(*part, "" | "."))
        .collect();
    if parts.contains(&"..") {
        path.refuse("this path must not contain '..'", "");
    }
    parts.join("/")
}

/// The PersistentVolume that a claim gets, if the manifests have one for it.
pub(crate) fn bound<'o, 'a>(
    claim: &Field<'a>,
    name: &str,
    objects: &'o [Object<'a>],
) -> Option<&'o Object<'a>> {
    claim.get("volumeMode").choice(["Filesystem"]);
    let (wanted, class) = (claim.get("volumeName"), claim.get("storageClassName").str());
    let volumes = Vec::from_iter(of_kind(objects, "PersistentVolume").map(|volume| {
        (
            volume,
            volume.spec().at("claimRef.name").text(),
            volume.spec().get("storageClassName").str(),
        )
    }));
    if let Some((volume, ..)) = volumes
        .iter()
        .find(|(volume, owner, _)| volume.name == wanted.str() || owner.as_deref() == Some(name))
    {
        return Some(volume);
    }
    if !wanted.is_empty() {
        wanted.refuse(
            format!(
                "the manifests have no PersistentVolume '{:.64}'",
                wanted.str()
            ),
            "add it, or remove this field to begin with an empty volume",
        );
    }
    let claims = || of_kind(objects, "PersistentVolumeClaim").map(Object::spec);
    let is_free =
        |volume: &Object<'_>| claims().all(|other| other.get("volumeName").str() != volume.name);
    let mut fitting = volumes
        .iter()
        .filter(|(volume, owner, own)| owner.is_none() && *own == class && is_free(volume));
    let (volume, ..) = fitting.next()?;
    let rivals = claims().filter(|other| {
        other.get("volumeName").is_empty() && other.get("storageClassName").str() == class
    });
    if fitting.next().is_some() || rivals.count() > 1 {
        claim.refuse(
            "several claims or PersistentVolumes have this class",
            "name the volume in volumeName",
        );
    }
    Some(volume)
}

impl<'a> Mount<'_, 'a> {
    fn volume(mut self, volume: &Field<'a>, workload: &Workload<'a>, objects: &[Object<'a>]) {
        let name = volume.get("name").str();
        if let Some(source) = volume.get("persistentVolumeClaim").given() {
            self.read_only |= source.get("readOnly").is_true();
            let name = source.get("claimName").required().str();
            if !claims::names(objects).contains(&name) && !claims::is_of_template(name, objects) {
                source.warn(format!("the manifests have no claim '{name:.64}'; it starts empty unless an earlier deploy has made it"));
            }
            return match claims::volume_of(name, objects) {
                Some(volume) => self.outside(&volume.spec(), name),
                None => self.claim(name, VolumeScope::Node),
            };
        }
        if volume.get("hostPath").or(volume.get("nfs")).exists() {
            return self.outside(volume, &format!("{}-{name}", workload.service.key.name()));
        }
        let source = if let Some(files) = folder(volume, workload) {
            PodVolume::Folder(files)
        } else if volume.get("ephemeral").exists()
            || volume.at("emptyDir.medium").choice(["Disk", "Memory"]) == "Disk"
        {
            PodVolume::Scratch(name.to_owned())
        } else if self.subpath.is_empty() && mounts_of(name, workload) == 1 {
            let size = volume.at("emptyDir.sizeLimit").bytes().unwrap_or(0);
            return self.options.tmpfs_volumes.push(TmpfsVolume {
                target: self.target,
                size,
                mode: Some(0o1777),
                read_only: self.read_only,
            });
        } else {
            PodVolume::Memory(name.to_owned())
        };
        self.spec.pod_mut("").mounts.push(PodMount {
            source,
            target: self.target,
            subpath: self.subpath,
            read_only: self.read_only,
        });
    }

    fn claim(self, name: &str, scope: VolumeScope) {
        self.options.mounts.insert(
            self.target.clone(),
            MountOptions {
                nocopy: true,
                subpath: self.subpath,
                ..MountOptions::default()
            },
        );
        self.spec.volumes.push(VolumeMount {
            source: claim_name(name),
            target: self.target,
            read_only: self.read_only,
            scope,
            ..VolumeMount::default()
        });
    }

    /// A folder of the host, or of an NFS server.
    fn outside(mut self, source: &Field<'a>, name: &str) {
        placement::require(
            &source.at("nodeAffinity.required"),
            &mut self.spec.placement,
        );
        if let Some(nfs) = source.get("nfs").given() {
            let flags = [
                vec![format!("addr={}", nfs.get("server").required().str())],
                source.get("mountOptions").texts(),
            ]
            .concat();
            let options = [
                ("type", "nfs".to_owned()),
                ("o", flags.join(",")),
                (
                    "device",
                    format!(":/{}", relative(&nfs.get("path").required())),
                ),
            ];
            self.options.volume_drivers.insert(
                claim_name(name),
                VolumeDriver {
                    driver: String::new(),
                    options: options.map(|(key, value)| (key.to_owned(), value)).into(),
                },
            );
            self.read_only |= nfs.get("readOnly").is_true();
            self.options.mounts.insert(
                self.target.clone(),
                MountOptions {
                    nocopy: true,
                    subpath: self.subpath,
                    ..MountOptions::default()
                },
            );
            // Every node reaches the same files.
            return self.spec.volumes.push(VolumeMount {
                source: claim_name(name),
                target: self.target,
                read_only: self.read_only,
                allow_empty: true,
                ..VolumeMount::default()
            });
        }
        self.bind(&source.get("local").or(source.get("hostPath")));
    }

    fn bind(self, place: &Field<'a>) {
        let propagation = match self.field.get("mountPropagation").choice([
            "None",
            "HostToContainer",
            "Bidirectional",
        ]) {
            "None" => "",
            "HostToContainer" => "rslave",
            _ => "rshared",
        };
        let path = place.get("path");
        if path.exists() && !path.str().starts_with('/') {
            path.refuse("a path of the host must be absolute", "begin it with '/'");
        }
        let must_exist = !matches!(place.get("type").str(), "" | "DirectoryOrCreate");
        let parts = [relative(&place.get("path").required()), self.subpath];
        let source = format!("/{}", parts.join("/").trim_matches('/'));
        self.options.mounts.insert(
            self.target.clone(),
            MountOptions {
                propagation: propagation.to_owned(),
                must_exist,
                ..MountOptions::default()
            },
        );
        self.spec.volumes.push(VolumeMount {
            source,
            target: self.target,
            read_only: self.read_only,
            ..VolumeMount::default()
        });
    }
}

pub(crate) fn claim_name(name: &str) -> String {
    format!("{}{}", VolumeId::CLAIM, shortened(name, 100))
}

fn mounts_of(volume: &str, workload: &Workload<'_>) -> usize {
    let containers = ["spec.containers", "spec.initContainers"]
        .into_iter()
        .flat_map(|path| workload.template.at(path).list());
    containers
        .flat_map(|one| one.get("volumeMounts").list())
        .filter(|mount| mount.get("name").str() == volume)
        .count()
}

/// The files of a volume that is made of Secrets, ConfigMaps or fields of the pod.
fn folder(volume: &Field<'_>, workload: &Workload<'_>) -> Option<Vec<Entry>> {
    let projected = volume.get("projected");
    let sources = if projected.exists() {
        projected.get("sources").list()
    } else {
        vec![volume.clone()]
    };
    let mut files = projected.exists().then(Vec::new);
    let kinds = [
        ("configMap", Some(ItemKind::Config)),
        ("secret", Some(ItemKind::Secret)),
        ("downwardAPI", None),
    ];
    for (source, kind) in sources
        .iter()
        .flat_map(|source| kinds.map(|(key, kind)| (source.get(key), kind)))
        .filter(|(source, _)| source.exists())
    {
        let (files, listed) = (files.get_or_insert_default(), source.get("items").list());
        if files.len() + listed.len() > MAX_FILES {
            source.refuse(format!("a volume lists at most {MAX_FILES} files"), "");
            break;
        }
        let mode = source
            .get("defaultMode")
            .or(projected.get("defaultMode"))
            .number();
        files.extend(kind.filter(|_| listed.is_empty()).map(|kind| Entry {
            name: String::new(),
            value: items::reference(kind, &source, None),
            mode,
        }));
        for file in listed {
            let value = match kind {
                Some(kind) => Some(items::reference(
                    kind,
                    &source,
                    file.get("key").required().text(),
                )),
                None => variables::in_file(&file.at("fieldRef.fieldPath").required(), workload),
            };
            if !matches!(
                value,
                None | Some(EntryValue::Text(_) | EntryValue::Item(_))
            ) {
                file.refuse("a file cannot hold this field", "use a variable");
            }
            files.extend(value.map(|value| Entry {
                name: relative(&file.get("path").required()),
                value,
                mode: file.get("mode").number().or(mode),
            }));
        }
    }
    files
}
