//! An HTTP server in the test that counts the runs of jobs independently of Warren.
//!
//! A job requests `/started/JOB/ATTEMPT` and then `/finished/JOB/ATTEMPT`. The witness keeps a job running by
//! withholding the first response.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};

use anyhow::{Context, Result, bail, ensure};
use warren_testkit::installation::KUBERNETES_HANG;
use warren_testkit::machine::process::retry;

/// The job that gets an error response, and therefore fails.
pub(super) const POISON: &str = "poison";

pub(super) struct Witness {
    pub(super) url: String,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    released: Condvar,
}

#[derive(Default)]
struct State {
    /// The reports of each expected or seen job, such as `started 1`.
    jobs: BTreeMap<String, Vec<String>>,
    holds_jobs: bool,
    held: usize,
}

impl Witness {
    pub(super) fn start(address: IpAddr) -> Result<Self> {
        let listener = TcpListener::bind((address, 0))?;
        let url = format!("http://{}", listener.local_addr()?);
        let shared = Arc::new(Shared::default());
        let server = Arc::clone(&shared);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let server = Arc::clone(&server);
                std::thread::spawn(move || {
                    if let Err(error) = server.answer(&stream) {
                        eprintln!("the witness cannot answer a job: {error:#}");
                    }
                });
            }
        });
        Ok(Self { url, shared })
    }

    /// Returns the names of `count` new jobs, which must each run once.
    pub(super) fn expect(&self, purpose: &str, count: usize) -> Vec<String> {
        let jobs = &mut self.shared.state().jobs;
        let numbers = jobs.len()..jobs.len() + count;
        let names: Vec<_> = numbers.map(|n| format!("{purpose}-{n}")).collect();
        jobs.extend(names.iter().map(|name| (name.clone(), Vec::new())));
        names
    }

    /// Keeps every job that starts from now on running until [`Self::release`].
    pub(super) fn hold(&self) {
        self.shared.state().holds_jobs = true;
    }

    pub(super) fn release(&self) {
        self.shared.state().holds_jobs = false;
        self.shared.released.notify_all();
    }

    pub(super) fn wait_until_holding(&self, count: usize) -> Result<()> {
        retry(KUBERNETES_HANG, || {
            let held = self.shared.state().held;
            ensure!(held >= count, "only {held} of {count} jobs are running");
            Ok(())
        })
    }

    /// Waits until every job has finished, and checks that each ran once, as its first attempt. Returns their number.
    pub(super) fn check_each_ran_once(&self) -> Result<usize> {
        retry(KUBERNETES_HANG, || {
            let state = self.shared.state();
            let mut wrong = state.jobs.clone();
            wrong.retain(|_, reports| reports != &["started 1", "finished 1"]);
            ensure!(wrong.is_empty(), "not run exactly once: {wrong:?}");
            Ok(state.jobs.len())
        })
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no thread has panicked")
    }

    fn answer(&self, mut stream: &TcpStream) -> Result<()> {
        let mut head = Vec::new();
        for line in BufReader::new(stream).lines() {
            match line? {
                line if line.is_empty() => break,
                line => head.push(line),
            }
        }
        let path = head.first().and_then(|line| line.split(' ').nth(1));
        let segments: Vec<_> = path.context("empty request")?.split('/').collect();
        let status = match segments[..] {
            ["", _, POISON, _] => "500 Internal Server Error",
            ["", event, job, attempt] => {
                self.record(event, job, attempt);
                "200 OK"
            }
            _ => bail!("unexpected request {head:?}"),
        };
        let response = format!("HTTP/1.0 {status}\r\nContent-Length: 0\r\n\r\n");
        Ok(stream.write_all(response.as_bytes())?)
    }

    fn record(&self, event: &str, job: &str, attempt: &str) {
        let mut state = self.state();
        let reports = state.jobs.entry(job.to_owned()).or_default();
        reports.push(format!("{event} {attempt}"));
        if event == "started" {
            state.held += 1;
            let released = self.released.wait_while(state, |state| state.holds_jobs);
            released.expect("no thread has panicked").held -= 1;
        }
    }
}
