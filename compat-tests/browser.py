#!/usr/bin/env python3
"""Walks through the console in a real Chromium, against three brokers with users and ACLs of their own, and leaves a picture of each page.

  compat-tests/browser.py target/debug/dohle [FOLDER]

It needs Debian's chromium and chromium-driver. Every step is checked; the last line says how many there were. Ports 22900 to 22960 of this machine are used
(PORT=N: 60 from there on). Nothing is left behind but the pictures.
"""
import base64
import csv
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.request
from http.server import BaseHTTPRequestHandler, HTTPServer

BINARY = os.path.abspath(sys.argv[1])
PICTURES = os.path.abspath(sys.argv[2] if len(sys.argv) > 2 else "target/console")
PORT = int(os.environ.get("PORT", "22900"))
HOSTILE = "<script>document.title='taken'</script><img src=x onerror=\"document.title='taken'\">'\"&"
WINDOW = {"wide": (1280, 900), "narrow": (400, 800)}
checks = 0


def check(what, holds):
    global checks
    checks += 1
    if not holds:
        raise SystemExit(f"wrong: {what}")


def until(what, look, seconds=20):
    end = time.time() + seconds
    while time.time() < end:
        found = look()
        if found:
            return found
        time.sleep(0.1)
    raise SystemExit(f"it takes too long: {what}")


class Registry(BaseHTTPRequestHandler):
    """What a schema registry answers to the two requests that are made of it."""

    SCHEMAS = {
        "/schemas/ids/1": {"schema": json.dumps({"type": "record", "name": "Bird", "fields": [
            {"name": "kind", "type": "string"}, {"name": "weight", "type": "int"}]})},
        "/schemas/ids/2": {"schemaType": "PROTOBUF", "schema": "message Bird { string kind = 1; int32 weight = 2; }"},
    }

    def do_GET(self):
        found = self.SCHEMAS.get(self.path.partition("?")[0])
        body = json.dumps(found).encode()
        self.send_response(200 if found else 404)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class Cluster:
    """Three brokers that ask for a password. `admin` may do everything, `guest` reads the topic birds."""

    def __init__(self, folder):
        self.folder, self.servers, self.reader = folder, {}, None
        for node in (1, 2, 3):
            self.start(node)
        until("the brokers are ready", lambda: all(self.ready(node) for node in (1, 2, 3)))

    def start(self, node):
        voters = ",".join(f"{one}@127.0.0.1:{PORT + 10 + one}" for one in (1, 2, 3))
        options = {
            "node.id": node,
            "listeners": f"SASL_PLAINTEXT://127.0.0.1:{PORT + node}",
            "sasl.enabled.mechanisms": "PLAIN",
            "listener.name.sasl_plaintext.plain.sasl.jaas.config":
                'org.apache.kafka.common.security.plain.PlainLoginModule required user_admin="hush" user_guest="hush";',
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": "User:admin",
            "http.listen": f"127.0.0.1:{PORT + 20 + node}",
            "log.dirs": f"{self.folder}/{node}",
            "ensemble.voters": voters,
            "ensemble.secret": "a-secret-of-this-test",
            "default.replication.factor": 3,
            "offsets.topic.num.partitions": 3,
            "schema.registry.url": f"http://127.0.0.1:{PORT + 30}",
        }
        command = [BINARY, *(f"--set={name}={value}" for name, value in options.items())]
        log = open(f"{self.folder}/{node}.log", "ab")
        self.servers[node] = subprocess.Popen(command, stdout=log, stderr=log)

    def ready(self, node):
        try:
            urllib.request.urlopen(f"http://127.0.0.1:{PORT + 20 + node}/health/ready", timeout=5).close()
            return True
        except OSError:
            return False

    def stop(self, node):
        server = self.servers.pop(node)
        server.send_signal(signal.SIGKILL)
        server.wait()

    def dohle(self, *words, sent=None):
        done = subprocess.run([BINARY, *words, "--bootstrap-server", f"127.0.0.1:{PORT + 3}", "--command-config",
                               f"{self.folder}/admin.properties"], input=sent, capture_output=True)
        check(f"dohle {' '.join(words)}: {done.stderr.decode()}", done.returncode == 0)
        return done.stdout.decode()


class Browser:
    """Chromium, by the W3C's WebDriver."""

    def __init__(self, folder):
        log = open(f"{folder}/chromedriver.log", "ab")
        self.driver = subprocess.Popen(["chromedriver", f"--port={PORT + 40}"], stdout=log, stderr=log)
        self.session = ""
        arguments = ["--headless=new", "--no-sandbox", "--disable-gpu", "--hide-scrollbars", f"--user-data-dir={folder}/browser",
                     "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"]
        wanted = {"capabilities": {"alwaysMatch": {"goog:chromeOptions": {"args": arguments, "prefs": {"download.default_directory": folder}}, "goog:loggingPrefs": {"browser": "ALL"}}}}
        until("chromedriver answers", lambda: self.try_ask("GET", "/status"))
        self.session = "/session/" + self.ask("POST", "/session", wanted)["sessionId"]

    def ask(self, method, path, sent=None):
        url = f"http://127.0.0.1:{PORT + 40}{self.session}{path}"
        request = urllib.request.Request(url, method=method, data=None if sent is None else json.dumps(sent).encode())
        try:
            with urllib.request.urlopen(request, timeout=60) as answer:
                return json.load(answer)["value"]
        except urllib.error.HTTPError as error:
            raise SystemExit(f"{path}: {error.read().decode()[:500]}") from None

    def try_ask(self, method, path):
        try:
            return self.ask(method, path)
        except OSError:
            return None

    def open(self, path, user="admin", node=3):
        began = time.time()
        self.ask("POST", "/url", {"url": f"http://{user}:hush@127.0.0.1:{PORT + 20 + node}{path}"})
        return time.time() - began

    def run(self, script):
        return self.ask("POST", "/execute/sync", {"script": script, "args": []})

    def text(self):
        return self.run("return document.body.innerText")

    def picture(self, name, size="wide", dark=False):
        scheme = {"cmd": "Emulation.setEmulatedMedia", "params": {"features": [{"name": "prefers-color-scheme", "value": "dark" if dark else "light"}]}}
        self.ask("POST", "/goog/cdp/execute", scheme)
        width, height = WINDOW[size]
        self.ask("POST", "/window/rect", {"width": width, "height": height})
        is_whole = self.run("return document.documentElement.scrollWidth <= innerWidth")
        check(f"{name} fits into a {size} window", is_whole)
        with open(f"{PICTURES}/{name}.png", "wb") as file:
            file.write(base64.b64decode(self.ask("GET", "/screenshot")))

    def close(self):
        if self.session:
            self.ask("DELETE", "")
        self.driver.terminate()
        self.driver.wait()


def fill(cluster):
    with open(f"{cluster.folder}/admin.properties", "w") as file:
        file.write("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config=org.apache.kafka.common.security.plain."
                   'PlainLoginModule required username="admin" password="hush";\n')
    for topic in ("birds", "orders", "secrets"):
        cluster.dohle("topics", "create", topic, "--partitions", "3")
    cluster.dohle("acls", "allow", "User:guest", "read,describe", "topic/birds")
    records = [{"key": f"bird-{number}", "value": json.dumps({"number": number, "kind": "jackdaw"})} for number in range(2999)]
    records += [{"key": HOSTILE, "value": HOSTILE, "headers": [{"name": HOSTILE, "value": HOSTILE}]}]
    records += [{"key": None, "value": "=SUM(A1)"}]
    avro = bytes([0, 0, 0, 0, 1, 14]) + b"crested" + bytes([80])
    protobuf = bytes([0, 0, 0, 0, 2, 0, 10, 5]) + b"white" + bytes([16, 41])
    records += [{"key": None, "value_base64": base64.b64encode(value).decode()} for value in (avro, protobuf)]
    cluster.dohle("produce", "birds", "--json", sent="\n".join(map(json.dumps, records)).encode())
    with open(f"{cluster.folder}/admin.properties") as known, open(f"{cluster.folder}/hostile.properties", "w") as file:
        file.write(f"{known.read()}client.id={HOSTILE}\n")
    cluster.reader = subprocess.Popen([BINARY, "consume", "birds", "--follow", "--bootstrap-server", f"127.0.0.1:{PORT + 3}", "--command-config",
                                       f"{cluster.folder}/hostile.properties"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    group = "readers <b>of</b> birds"
    cluster.dohle("groups", "reset", group, "--topic", "birds", "--to", "start", "--yes")
    return group


def browse_records(cluster, browser):
    def click(selector):
        browser.run(f"document.querySelector({json.dumps(selector)}).click()")

    def press(keys):
        actions = [{"type": kind, "value": key} for key in keys for kind in ("keyDown", "keyUp")]
        browser.ask("POST", "/actions", {"actions": [{"type": "key", "id": "keys", "actions": actions}]})

    browser.open("/console/topics/birds")
    on_screen = "return [...document.querySelectorAll('.records tbody tr')].filter((row) => row.getBoundingClientRect().bottom <= 800).length"
    check("at least 20 records fit on a screen", browser.run(on_screen) >= 20)

    # A search covers the whole topic, or offers to continue.
    browser.open("/console/topics/birds?filter=value.number==2998")
    check("the search finds one of 3003", "1 found; searched 3,003 of 3,003 offsets. Done." in browser.text())
    press("j")
    until("the detail pane opens", lambda: '"number": 2998' in browser.text() and "Permanent link" in browser.text())
    browser.picture("search")
    browser.open("/console/topics/birds?value=jackdaw")
    check("a partial search is reported", "The search is incomplete." in browser.text())
    click("[data-continue]")
    until("the search continues", lambda: "100 found" in browser.text())

    # A spreadsheet gets text.
    browser.open("/console/topics/birds?value=SUM")
    click("[data-csv]")
    download = f"{cluster.folder}/birds.csv"
    until("the file is downloaded", lambda: os.path.exists(download))
    with open(download, encoding="utf-8-sig", newline="") as file:
        check("a formula is escaped", [row["value"] for row in csv.DictReader(file)] == ["'=SUM(A1)"])

    # A live tail shows new records, and resumes where it was paused.
    browser.open("/console/topics/orders")
    click("[data-tail]")
    cluster.dohle("produce", "orders", "first-arrival")
    until("the record arrives", lambda: "first-arrival" in browser.text())
    click("[data-tail]")
    cluster.dohle("produce", "orders", "second-arrival")
    check("the tail is paused", "Paused." in browser.text() and "second-arrival" not in browser.text())
    click("[data-tail]")
    until("the tail resumes", lambda: "second-arrival" in browser.text())
    check("no record is repeated", browser.text().count("first-arrival") == 1)


def walk(cluster, browser, group):
    pages = {"overview": ("/console", "under-replicated"), "topics": ("/console/topics", "birds"), "messages": ("/console/topics/birds", "jackdaw"),
             "partitions": ("/console/topics/birds/partitions", "Next offset"), "options": ("/console/topics/birds/options", "default"),
             "activity": ("/console/topics/birds/activity", "Producers"), "topics-by-size": ("/console/topics?sort=size", "birds"),
             "groups": ("/console/groups", group), "brokers": ("/console/brokers", "leader"), "broker": ("/console/brokers/1", "node.id"),
             "clients": ("/console/clients", HOSTILE), "explain-disk": ("/console/explain/disk", "on broker"),
             "access": ("/console/access", "User:guest")}
    for name, (path, expected) in pages.items():
        browser.open(path)
        check(f"{path} shows {expected}: {browser.text()[:600]}", expected in browser.text())
        check(f"{path} has nothing of a user's in it", browser.run("return document.querySelectorAll('main script, main img, td b').length") == 0)
        browser.picture(f"{name}-dark", dark=True)
        browser.picture(f"{name}-narrow", "narrow")
        browser.picture(name)

    # What users write stays text, and what a schema describes is read.
    browser.open("/console/topics/birds?count=100")
    check("hostile records are text", browser.run("return document.title") == "birds · dohle" and HOSTILE[:30] in browser.text())
    check("nothing of theirs is in the page", browser.run("return document.querySelectorAll('main script, main img').length") == 0)
    check("Avro is read", '{"kind":"crested","weight":40}' in browser.text())
    check("Protobuf is read", '{"kind":"white","weight":41}' in browser.text())

    browse_records(cluster, browser)

    # The keyboard leads to the field that finds something.
    browser.open("/console/topics")
    keys = [{"type": kind, "value": key} for key in "/ord\ue007" for kind in ("keyDown", "keyUp")]
    browser.ask("POST", "/actions", {"actions": [{"type": "key", "id": "keys", "actions": keys}]})
    until("it is found", lambda: "orders" in browser.text() and "birds" not in browser.text())

    # A message is written by the form, and shown.
    browser.open("/console/topics/orders/produce")
    browser.run("document.querySelector('textarea[name=value]').value = 'from a browser'; document.querySelector('button.first').click()")
    until("it is written", lambda: "Written to partition" in browser.text())
    browser.picture("produce")
    browser.ask("POST", "/refresh", {})
    check("reloading does not write again", cluster.dohle("consume", "orders").count("from a browser") == 1)
    browser.run("document.querySelector('.note a').click()")
    until("it is shown", lambda: "from a browser" in browser.text())

    # A group whose lag changes while somebody looks.
    browser.open("/console/groups")
    browser.run("document.querySelector('tbody a').click()")
    until("the group is shown", lambda: "lag (records)" in browser.text())
    check("it has all to read", "3,003" in browser.text())
    until("the page says why", lambda: f"{group} has a lag of 3003 because it has no members" in browser.text())
    browser.picture("group-lagging")
    cluster.dohle("groups", "reset", group, "--topic", "birds", "--to", "end", "--yes")
    until("the page follows", lambda: browser.run("return document.querySelector('[data-field=lag]').textContent") == "0")
    browser.picture("group")

    # A user sees what ACLs let him see.
    browser.open("/console/topics", user="guest")
    check("a guest sees one topic", "birds" in browser.text() and "secrets" not in browser.text() and "orders" not in browser.text())
    for path in ("/console/topics/secrets", "/console/topics/secrets/partitions", "/console/groups", "/console/brokers", "/console/access", "/console/clients",
                 "/console/explain", "/console/explain/partition/secrets"):
        browser.open(path, user="guest")
        text = browser.text()
        check(f"a guest is told nothing by {path}", "not authorized to see it" in text or "you need" in text or "No groups found" in text)
    browser.open("/console/topics/birds/produce", user="guest")
    check("a guest writes nothing", "you need Write" in browser.text())
    browser.picture("refused")

    # A broker dies while the page is open.
    browser.open("/console")
    cluster.stop(1)
    until("the page says so", lambda: browser.run("return document.querySelector('[data-field=fenced_brokers]').textContent") == "1")
    until("the page says why", lambda: "broker 1 is down" in browser.text())
    browser.picture("overview-trouble")
    browser.open("/console/brokers")
    check("the broker is down", "down" in browser.text())
    browser.picture("brokers-trouble")

    # Without scripts the same can be read.
    browser.ask("POST", "/goog/cdp/execute", {"cmd": "Emulation.setScriptExecutionDisabled", "params": {"value": True}})
    browser.open("/console")
    check("findings need no script", "broker 1 is down" in browser.text() and "Check the cluster for problems" in browser.text())

    errors = [entry["message"] for entry in browser.ask("POST", "/se/log", {"type": "browser"}) if entry["level"] == "SEVERE"]
    unexpected = [error for error in errors if "status of 40" not in error]
    check(f"the browser has nothing to complain of: {unexpected}", not unexpected)


def main():
    os.makedirs(PICTURES, exist_ok=True)
    folder = tempfile.mkdtemp(prefix="dohle-console-")
    registry = HTTPServer(("127.0.0.1", PORT + 30), Registry)
    threading.Thread(target=registry.serve_forever, daemon=True).start()
    cluster = browser = None
    try:
        cluster = Cluster(folder)
        group = fill(cluster)
        browser = Browser(folder)
        walk(cluster, browser, group)
        print(f"{checks} checks, pictures in {PICTURES}")
    finally:
        if browser:
            browser.close()
        if cluster and cluster.reader:
            cluster.reader.kill()
        for node in list(cluster.servers) if cluster else []:
            cluster.stop(node)
        if "KEEP" not in os.environ:
            shutil.rmtree(folder, ignore_errors=True)


main()
