//! Limits of the machine at the time of a measurement, which no broker can exceed.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::fs::{Advice, fadvise};
use serde::Serialize;

use crate::cores::{Cores, stay_on};
use crate::load::histogram;

/// Length of the test file, which is written once before the measurement, so that no write extends
/// it.
const FILE_LEN: u64 = 64 << 20;
const SYNC_TIME: Duration = Duration::from_millis(200);
const STREAM_TIME: Duration = Duration::from_millis(200);
const PING_TIME: Duration = Duration::from_millis(100);
const COPY_TIME: Duration = Duration::from_millis(50);
const COPY_LEN: usize = 32 << 20;

/// Limits of the machine.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub(crate) struct Limits {
    /// Bytes per second over one loopback TCP connection, from the load's CPUs to the
    /// broker's.
    pub(crate) loopback: f64,
    /// Median of a round trip of 64 bytes over loopback, in microseconds.
    pub(crate) round_trip: f64,
    /// Time of a write of 1 KiB with fdatasync.
    pub(crate) sync_1k: SyncTime,
    /// The same at the rate of the load. A CPU needs time to leave its idle state, so a single write takes
    /// longer than one of many.
    pub(crate) sync_at_rate: SyncTime,
    /// Time of a write of 16 KiB with fdatasync.
    pub(crate) sync_16k: SyncTime,
    /// Time of a write of 200 KiB with fdatasync.
    pub(crate) sync_200k: SyncTime,
    /// Bytes per second that one CPU copies in memory.
    pub(crate) copy: f64,
}

/// Time of a write with fdatasync, in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub(crate) struct SyncTime {
    /// Mean.
    pub(crate) mean: f64,
    /// Median.
    pub(crate) p50: f64,
    /// 99th percentile.
    pub(crate) p99: f64,
}

/// A file on the brokers' disk.
#[derive(Debug)]
pub(crate) struct SyncFile(File);

impl SyncFile {
    /// Creates an unnamed file in `directory`.
    ///
    /// # Errors
    /// The disk fails or is full.
    pub(crate) fn new(directory: &Path) -> Result<Self> {
        let mut file = tempfile::tempfile_in(directory).context("make a file to sync")?;
        let zeros = vec![0; 1 << 20];
        for _ in 0..FILE_LEN >> 20 {
            file.write_all(&zeros).context("write a file to sync")?;
        }
        file.sync_all().context("sync a file")?;
        // The page cache would keep the file in folios of a megabyte, and each sync would write a
        // whole folio.
        fadvise(&file, 0, None, Advice::DontNeed).context("forget a file to sync")?;
        Ok(Self(file))
    }

    /// Writes and syncs `len` bytes repeatedly, `rate` times a second. 0: without pauses.
    fn time(&self, len: usize, rate: u64) -> Result<SyncTime> {
        let bytes = vec![1; len];
        let mut times = histogram();
        let mut at = 0;
        let begin = Instant::now();
        let interval = Duration::from_secs(1).checked_div(rate as u32);
        while begin.elapsed() < SYNC_TIME {
            if let Some(interval) = interval {
                let next = interval * times.len() as u32;
                thread::sleep(next.saturating_sub(begin.elapsed()));
            }
            let one = Instant::now();
            self.0.write_all_at(&bytes, at).context("write to a file")?;
            self.0.sync_data().context("sync a file")?;
            times.saturating_record(one.elapsed().as_nanos() as u64);
            at += len as u64;
            if at + len as u64 > FILE_LEN {
                at = 0;
            }
        }
        let quantile = |quantile| times.value_at_quantile(quantile) as f64 / 1e3;
        Ok(SyncTime {
            mean: times.mean() / 1e3,
            p50: quantile(0.5),
            p99: quantile(0.99),
        })
    }
}

impl Limits {
    /// Measures for about a second. `rate`: messages per second of the load, or 0 for the maximum.
    ///
    /// # Errors
    /// Loopback or the disk fails.
    pub(crate) fn measure(file: &SyncFile, cores: &Cores, rate: u64) -> Result<Self> {
        Ok(Self {
            loopback: loopback(cores)?,
            round_trip: round_trip(cores)?,
            sync_1k: file.time(1 << 10, 0)?,
            sync_at_rate: file.time(1 << 10, rate)?,
            sync_16k: file.time(16 << 10, 0)?,
            sync_200k: file.time(200 << 10, 0)?,
            copy: copy(),
        })
    }

    /// Time of a write of about `len` bytes with fdatasync.
    pub(crate) fn sync_of(&self, len: usize) -> SyncTime {
        match len {
            0..=4_096 => self.sync_1k,
            4_097..=65_536 => self.sync_16k,
            _ => self.sync_200k,
        }
    }
}

fn pair() -> Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("listen")?;
    let near = TcpStream::connect(listener.local_addr()?).context("connect")?;
    let (far, _) = listener.accept().context("accept")?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    Ok((near, far))
}

fn loopback(cores: &Cores) -> Result<f64> {
    let (mut near, mut far) = pair()?;
    thread::scope(|scope| {
        let receiver = scope.spawn(move || -> Result<u64> {
            stay_on(&cores.broker)?;
            let mut bytes = vec![0; 256 << 10];
            let mut received = 0;
            loop {
                match far.read(&mut bytes)? {
                    0 => return Ok(received),
                    len => received += len as u64,
                }
            }
        });
        let bytes = vec![1; 64 << 10];
        let begin = Instant::now();
        while begin.elapsed() < STREAM_TIME {
            near.write_all(&bytes).context("send over loopback")?;
        }
        drop(near);
        let Ok(received) = receiver.join() else {
            bail!("the receiver panicked")
        };
        Ok(received? as f64 / begin.elapsed().as_secs_f64())
    })
}

fn round_trip(cores: &Cores) -> Result<f64> {
    let (mut near, mut far) = pair()?;
    thread::scope(|scope| {
        let echo = scope.spawn(move || -> Result<()> {
            stay_on(&cores.broker)?;
            let mut bytes = [0; 64];
            while far.read_exact(&mut bytes).is_ok() {
                far.write_all(&bytes)?;
            }
            Ok(())
        });
        let mut bytes = [1; 64];
        let mut times = histogram();
        let begin = Instant::now();
        while begin.elapsed() < PING_TIME {
            let one = Instant::now();
            near.write_all(&bytes).context("send over loopback")?;
            near.read_exact(&mut bytes)
                .context("receive over loopback")?;
            times.saturating_record(one.elapsed().as_nanos() as u64);
        }
        drop(near);
        let Ok(echoed) = echo.join() else {
            bail!("the echo panicked")
        };
        echoed?;
        Ok(times.value_at_quantile(0.5) as f64 / 1e3)
    })
}

fn copy() -> f64 {
    let from = vec![1_u8; COPY_LEN];
    let mut to = vec![0; COPY_LEN];
    let mut copied = 0_u64;
    let begin = Instant::now();
    while begin.elapsed() < COPY_TIME {
        to.copy_from_slice(std::hint::black_box(&from));
        std::hint::black_box(&mut to);
        copied += COPY_LEN as u64;
    }
    copied as f64 / begin.elapsed().as_secs_f64()
}
