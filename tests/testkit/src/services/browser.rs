//! Chromium without a window, driven by ChromeDriver over WebDriver
//! (<https://www.w3.org/TR/webdriver2/>).

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::cache::{Lock, cache_directory};
use crate::machine::nodejs;
use crate::machine::packages::install_missing;
use crate::machine::process::{HANG, wait_until};
use crate::machine::reserved_port::ReservedPort;

/// The field of an element's reference (section 12.1).
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";

/// The npm package that checks accessibility.
const AXE: &str = "axe-core@4.14.2";

/// A browser with one tab. Dropping the value ends it.
#[derive(Debug)]
pub struct Browser {
    driver: Child,
    port: ReservedPort,
    session: String,
}

/// The size of the window in pixels, and the colour scheme that the user prefers.
#[derive(Debug, Clone, Copy)]
pub struct Screen {
    /// Width in pixels.
    pub width: u32,
    /// Height in pixels.
    pub height: u32,
    /// True for the dark colour scheme.
    pub is_dark: bool,
}

impl Browser {
    /// Starts a browser. Installs it if it is missing.
    pub fn start() -> Result<Self> {
        install_missing(&[
            ("chromium", "chromium"),
            ("chromedriver", "chromium-driver"),
        ])?;
        let port = ReservedPort::new()?;
        let mut driver = Command::new("chromedriver")
            .arg(format!("--port={}", port.address.port()))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .context("start chromedriver")?;
        let output = driver.stdout.take().context("it has an output")?;
        let mut lines = BufReader::new(output).lines().map_while(Result::ok);
        ensure!(
            lines.any(|line| line.contains("started successfully")),
            "chromedriver did not start"
        );
        let mut browser = Self {
            driver,
            port,
            session: String::new(),
        };
        let session = browser.request("POST", "/session", &capabilities())?;
        let id = session["sessionId"]
            .as_str()
            .context("a session has an id")?;
        browser.session = id.to_owned();
        Ok(browser)
    }

    /// Opens a URL. Returns errors and warnings, as [`Self::problems`] does.
    ///
    /// Chromium cancels requests when a network interface of the machine changes, which other tests cause. The page is then
    /// incomplete, so this opens it again.
    pub fn open(&self, url: &str) -> Result<Vec<String>> {
        loop {
            self.command("/url", &json!({"url": url}))?;
            let problems = self.problems()?;
            let is_cancelled = |problem: &String| problem.contains("ERR_NETWORK_CHANGED");
            if !problems.iter().any(is_cancelled) {
                return Ok(problems);
            }
        }
    }

    /// Clicks on a button or link with this text.
    pub fn click(&self, text: &str) -> Result<()> {
        let path = format!("//*[self::a or self::button][normalize-space()='{text}']");
        self.click_at(&path)
    }

    /// Clicks on the element at an XPath.
    pub fn click_at(&self, path: &str) -> Result<()> {
        let element = self.find(path)?;
        self.command(&format!("/element/{element}/click"), &json!({}))
            .map(drop)
    }

    /// Types into the field with this label.
    pub fn type_into(&self, label: &str, text: &str) -> Result<()> {
        let path = format!(
            "//label[starts-with(., '{label}')]/*[self::input or self::textarea] | //*[@aria-label='{label}']"
        );
        let element = self.find(&path)?;
        self.command(&format!("/element/{element}/value"), &json!({"text": text}))
            .map(drop)
    }

    /// Selects the option with this text in the list at an XPath.
    pub fn choose(&self, path: &str, option: &str) -> Result<()> {
        self.click_at(&format!("{path}/option[. = '{option}']"))
    }

    /// Waits for the element at an XPath.
    pub fn wait_at(&self, path: &str) -> Result<()> {
        self.find(path).map(drop)
    }

    /// Returns the file that the browser saves in an empty `directory` after `action`.
    pub fn download(
        &self,
        directory: &Path,
        action: impl FnOnce() -> Result<()>,
    ) -> Result<PathBuf> {
        // A complete file then has a UUID as its name. Temporary ones have a dot.
        let behavior = json!({"behavior": "allowAndName", "downloadPath": directory});
        self.devtools("Browser.setDownloadBehavior", &behavior)?;
        action()?;
        let mut file = PathBuf::new();
        wait_until(HANG, || {
            for entry in std::fs::read_dir(directory)? {
                let entry = entry?;
                if !entry.file_name().to_string_lossy().contains('.') && entry.metadata()?.len() > 0
                {
                    file = entry.path();
                    return Ok(true);
                }
            }
            Ok(false)
        })?;
        Ok(file)
    }

    /// Returns a list of the rules of axe that the page violates, with their elements.
    pub fn accessibility_violations(&self) -> Result<Value> {
        if self.run("return 'axe' in window")? == false {
            self.run(&axe_script()?)?;
        }
        self.run(
            "const { violations } = await axe.run({ resultTypes: ['violations'] });
            return violations.map(({ id, nodes }) => [id, nodes.map(({ html }) => html)]);",
        )
    }

    /// Waits until the page contains this text.
    pub fn wait_for(&self, text: &str) -> Result<()> {
        self.find(&format!("//body//*[contains(normalize-space(), '{text}')]"))
            .map(drop)
    }

    /// Runs the body of a JavaScript function and returns its result.
    pub fn run(&self, script: &str) -> Result<Value> {
        self.command("/execute/sync", &json!({"script": script, "args": []}))
    }

    /// Changes the window and the preferred colour scheme.
    pub fn show_on(&self, screen: Screen) -> Result<()> {
        let scheme = if screen.is_dark { "dark" } else { "light" };
        self.devtools(
            "Emulation.setDeviceMetricsOverride",
            &json!({"width": screen.width, "height": screen.height, "deviceScaleFactor": 1, "mobile": false}),
        )?;
        let feature = json!({"name": "prefers-color-scheme", "value": scheme});
        self.devtools(
            "Emulation.setEmulatedMedia",
            &json!({"features": [feature]}),
        )
    }

    /// Delays each answer by `milliseconds`, and limits the rate in both directions; -1 is unlimited.
    pub fn limit_network(&self, milliseconds: u32, bytes_per_second: i32) -> Result<()> {
        self.devtools("Network.enable", &json!({}))?;
        self.devtools(
            "Network.emulateNetworkConditions",
            &json!({
                "offline": false,
                "latency": milliseconds,
                "downloadThroughput": bytes_per_second,
                "uploadThroughput": bytes_per_second,
            }),
        )
    }

    /// Returns errors and warnings in the console since the last call, such as violations of the
    /// Content-Security-Policy.
    pub fn problems(&self) -> Result<Vec<String>> {
        let log = self.command("/se/log", &json!({"type": "browser"}))?;
        let entries = log.as_array().context("a log is a list")?;
        let messages = entries.iter().filter_map(|entry| entry["message"].as_str());
        Ok(messages.map(str::to_owned).collect())
    }

    /// Returns a picture of the window in Base64 of PNG.
    pub fn screenshot(&self) -> Result<String> {
        let path = format!("/session/{}/screenshot", self.session);
        let picture = self.request("GET", &path, &Value::Null)?;
        picture.as_str().map(str::to_owned).context("no picture")
    }

    /// Waits for the element at an XPath and returns its reference.
    fn find(&self, path: &str) -> Result<String> {
        let query = json!({"using": "xpath", "value": path});
        let found = self.command("/element", &query).with_context(|| {
            let text = self
                .run("return document.body.innerText")
                .unwrap_or_default();
            format!(
                "the page has no {path}. Its text:\n{}",
                text.as_str().unwrap_or_default()
            )
        })?;
        found[ELEMENT]
            .as_str()
            .map(str::to_owned)
            .context("an element has a reference")
    }

    fn devtools(&self, name: &str, parameters: &Value) -> Result<()> {
        self.command(
            "/goog/cdp/execute",
            &json!({"cmd": name, "params": parameters}),
        )
        .map(drop)
    }

    fn command(&self, path: &str, body: &Value) -> Result<Value> {
        self.request("POST", &format!("/session/{}{path}", self.session), body)
    }

    fn request(&self, method: &str, path: &str, body: &Value) -> Result<Value> {
        let mut stream = TcpStream::connect(self.port.address)?;
        stream.set_read_timeout(Some(HANG * 2))?;
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        write!(
            stream,
            "{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )?;
        let body = read_body(stream)?;
        let mut answer: Value = serde_json::from_slice(&body).context("the answer is not JSON")?;
        let value = answer["value"].take();
        ensure!(
            value["error"].is_null(),
            "{path}: {}: {}",
            value["error"],
            value["message"]
        );
        Ok(value)
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // The driver ends its browser. Both calls fail only if it has ended already.
        let path = format!("/session/{}", self.session);
        self.request("DELETE", &path, &Value::Null).ok();
        self.driver.kill().ok();
        self.driver.wait().ok();
    }
}

/// Returns the code of axe. The first call installs it in the cache.
fn axe_script() -> Result<String> {
    let cache = cache_directory()?;
    let _lock = Lock::of(&cache.join("axe.lock"), "another test installs axe")?;
    let script = cache.join(format!("{AXE}.js"));
    if !script.exists() {
        let directory = tempfile::tempdir_in(&cache)?;
        // Without this file, npm would install into the project of a parent directory.
        std::fs::write(directory.path().join("package.json"), "{}")?;
        nodejs::install(directory.path(), AXE)?;
        std::fs::rename(
            directory.path().join("node_modules/axe-core/axe.min.js"),
            &script,
        )?;
    }
    Ok(std::fs::read_to_string(script)?)
}

/// Reads a response. ChromeDriver does not close the connection.
fn read_body(stream: TcpStream) -> Result<Vec<u8>> {
    let mut stream = BufReader::new(stream);
    let mut length = 0;
    let mut line = String::new();
    while stream.read_line(&mut line)? > 2 {
        if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse()?;
        }
        line.clear();
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body)?;
    Ok(body)
}

/// Each search for an element waits until the element is there.
fn capabilities() -> Value {
    let mut arguments = vec![
        "--headless",
        "--hide-scrollbars",
        "--disable-gpu",
        "--disable-quic",
        "--no-first-run",
        "--disable-background-networking",
        "--disable-component-update",
        "--disable-sync",
    ];
    if rustix::process::geteuid().is_root() {
        // Chromium refuses to start its sandbox as root.
        arguments.push("--no-sandbox");
    }
    json!({"capabilities": {"alwaysMatch": {
        "browserName": "chrome",
        // The servers of a test have their own CA.
        "acceptInsecureCerts": true,
        "goog:chromeOptions": {"args": arguments},
        "goog:loggingPrefs": {"browser": "WARNING"},
        "timeouts": {"implicit": HANG.as_millis() as u64, "script": HANG.as_millis() as u64},
    }}})
}
