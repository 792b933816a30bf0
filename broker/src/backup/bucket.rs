//! Reads and writes the objects of a backup. [`manifest`](super::manifest) describes them.

use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{Error, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode};
use tokio::sync::Notify;

use super::Location;
use super::manifest::{Manifest, PART_BYTES, Part};
use crate::random::random;

/// Directory of the manifests.
pub(super) const MANIFESTS: &str = "manifests";

/// Directory of the parts.
pub(super) const PARTS: &str = "parts";

/// Directory with the time of the last scheduled verification.
pub(super) const VERIFIED: &str = "verified";

/// Bytes at the start of a part that show whether compression is worth its time.
const SAMPLE_BYTES: usize = 64 << 10;

/// The objects of one backup. Clones share their connections.
#[derive(Debug, Clone)]
pub(super) struct Bucket {
    store: Arc<dyn ObjectStore>,
    /// Notified after each successful read.
    reads: Arc<Notify>,
}

/// An object whose name begins with a number.
#[derive(Debug)]
pub(super) struct Listed {
    pub(super) name: String,
    pub(super) number: u64,
    pub(super) bytes: u64,
}

impl Bucket {
    /// Reads the credentials. Sends no request.
    pub(super) fn open(location: &Location) -> anyhow::Result<Self> {
        Ok(Self {
            store: location.open()?,
            reads: Arc::default(),
        })
    }

    /// Notifies `reads` after each successful read.
    pub(super) fn notifying(self, reads: Arc<Notify>) -> Self {
        Self { reads, ..self }
    }

    /// Lists the objects of a directory in any order. Skips those that Warren has not written.
    pub(super) fn list(&self, folder: &str) -> BoxStream<'static, anyhow::Result<Listed>> {
        self.listed(self.store.list(Some(&Path::from(folder))))
    }

    /// Lists the manifests after a number. A store may ignore the number, and list all of them.
    pub(super) fn list_manifests_after(
        &self,
        number: u64,
    ) -> BoxStream<'static, anyhow::Result<Listed>> {
        let (folder, offset) = (Path::from(MANIFESTS), path(MANIFESTS, &numbered(number)));
        self.listed(self.store.list_with_offset(Some(&folder), &offset))
    }

    fn listed(
        &self,
        objects: BoxStream<'static, object_store::Result<ObjectMeta>>,
    ) -> BoxStream<'static, anyhow::Result<Listed>> {
        let reads = Arc::clone(&self.reads);
        let objects = objects.inspect_ok(move |_| reads.notify_one());
        let listed = objects.try_filter_map(|object| async move {
            let is_direct = object.location.parts_count() == 2;
            let name = object.location.filename().filter(|_| is_direct);
            Ok(name.and_then(|name| Listed::new(name, object.size)))
        });
        listed.map_err(Into::into).boxed()
    }

    /// Returns a manifest, or `None` if it does not exist.
    pub(super) async fn find_manifest(&self, number: u64) -> anyhow::Result<Option<Manifest>> {
        let bytes = self.get(MANIFESTS, &numbered(number)).await?;
        bytes
            .map(|bytes| Manifest::decode(number, &bytes))
            .transpose()
    }

    /// Returns a manifest that has to exist.
    pub(super) async fn manifest(&self, number: u64) -> anyhow::Result<Manifest> {
        let found = self.find_manifest(number).await?;
        found.with_context(|| format!("manifest {number} is missing"))
    }

    pub(super) async fn has_manifest(&self, number: u64) -> anyhow::Result<bool> {
        Ok(self.manifest_time(number).await?.is_some())
    }

    /// Returns the time at which the store received a manifest, by the store's clock and in milliseconds since 1970.
    pub(super) async fn manifest_time(&self, number: u64) -> anyhow::Result<Option<u64>> {
        let time = match self.store.head(&path(MANIFESTS, &numbered(number))).await {
            Ok(object) => Some(object.last_modified.timestamp_millis().max(0) as u64),
            Err(Error::NotFound { .. }) => None,
            Err(error) => return Err(error.into()),
        };
        self.reads.notify_one();
        Ok(time)
    }

    /// Writes a manifest unless its number exists. Returns its length in bytes if this call has created it.
    pub(super) async fn create_manifest(&self, manifest: &Manifest) -> anyhow::Result<Option<u64>> {
        let bytes = manifest.encode();
        let len = bytes.len() as u64;
        let path = path(MANIFESTS, &numbered(manifest.number));
        Ok(self.create(&path, bytes).await?.then_some(len))
    }

    /// Checks that the store refuses to create an object twice.
    pub(super) async fn check_conditional_writes(&self) -> anyhow::Result<()> {
        // The maintenance deletes this object like any other part that no manifest names.
        let probe = path(PARTS, &part_name(0));
        self.create(&probe, vec![0]).await?;
        if self.create(&probe, vec![0]).await? {
            bail!(
                "the store ignores conditional writes (If-None-Match), so two brokers could overwrite each other's \
                 backups. Upgrade the store, or use another one"
            );
        }
        Ok(())
    }

    /// Uploads bytes at `offset` of a file for the manifest `number`. Returns the part and the length of its object.
    pub(super) async fn put_part(
        &self,
        number: u64,
        offset: u64,
        bytes: Vec<u8>,
    ) -> anyhow::Result<(Part, u64)> {
        let compressed = compress(&bytes);
        let part = Part {
            object: part_name(number),
            offset,
            len: bytes.len() as u32,
            crc32c: crc32c::crc32c(&bytes),
            lz4: compressed.is_some(),
        };
        let object = compressed.unwrap_or(bytes);
        let len = object.len() as u64;
        self.put(PARTS, &part.object, object).await?;
        Ok((part, len))
    }

    /// Downloads the bytes of a part, and verifies their checksum.
    pub(super) async fn part(&self, part: &Part) -> anyhow::Result<Bytes> {
        let name = &part.object;
        let object = self.get(PARTS, name).await?;
        let mut bytes = object.with_context(|| format!("the object {PARTS}/{name} is missing"))?;
        if part.lz4 {
            let len = u64::from(part.len).min(PART_BYTES) as usize;
            let decompressed = lz4_flex::block::decompress(&bytes, len);
            bytes = decompressed.unwrap_or_default().into();
        }
        ensure!(
            bytes.len() == part.len as usize && crc32c::crc32c(&bytes) == part.crc32c,
            "the object {PARTS}/{name} does not match its checksum"
        );
        Ok(bytes)
    }

    pub(super) async fn put(&self, folder: &str, name: &str, bytes: Vec<u8>) -> anyhow::Result<()> {
        self.store.put(&path(folder, name), bytes.into()).await?;
        Ok(())
    }

    /// Deletes objects of a directory in any order.
    pub(super) async fn delete(&self, folder: &str, names: &[String]) -> anyhow::Result<()> {
        let paths: Vec<_> = names.iter().map(|name| Ok(path(folder, name))).collect();
        let mut results = self
            .store
            .delete_stream(futures::stream::iter(paths).boxed());
        while let Some(result) = results.next().await {
            match result {
                Ok(_) | Err(Error::NotFound { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    async fn get(&self, folder: &str, name: &str) -> anyhow::Result<Option<Bytes>> {
        let bytes = match self.store.get(&path(folder, name)).await {
            Ok(object) => Some(object.bytes().await?),
            Err(Error::NotFound { .. }) => None,
            Err(error) => return Err(error.into()),
        };
        self.reads.notify_one();
        Ok(bytes)
    }

    /// Returns false if the object exists.
    async fn create(&self, path: &Path, bytes: Vec<u8>) -> anyhow::Result<bool> {
        let options = PutMode::Create.into();
        match self.store.put_opts(path, bytes.into(), options).await {
            Ok(_) => Ok(true),
            Err(Error::AlreadyExists { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

impl Listed {
    fn new(name: &str, bytes: u64) -> Option<Self> {
        let digits = name.split('-').next()?;
        // Later numbers must not overflow.
        let number = u64::try_from(digits.parse::<i64>().ok()?).ok()?;
        (numbered(number) == digits).then(|| Self {
            name: name.to_owned(),
            number,
            bytes,
        })
    }
}

/// Returns the name of an object with this number. Stores list such names in the order of the numbers.
pub(super) fn numbered(number: u64) -> String {
    format!("{number:020}")
}

fn part_name(number: u64) -> String {
    format!("{}-{:016x}", numbered(number), random() as u64)
}

fn path(folder: &str, name: &str) -> Path {
    Path::from_iter([folder, name])
}

/// Returns the compressed bytes if that saves a tenth.
fn compress(bytes: &[u8]) -> Option<Vec<u8>> {
    let smaller = |bytes: &[u8]| {
        let compressed = lz4_flex::block::compress(bytes);
        (compressed.len() < bytes.len() / 10 * 9).then_some(compressed)
    };
    if bytes.len() > SAMPLE_BYTES {
        smaller(&bytes[..SAMPLE_BYTES])?;
    }
    smaller(bytes)
}
