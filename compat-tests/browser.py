#!/usr/bin/env python3
"""Opens every page of the console in Chromium, as an administrator and as a restricted user, and saves a screenshot of each.

  compat-tests/browser.py target/debug/dohle [FOLDER]

See browser_driver.py for the requirements and the ports.
"""
import base64
import csv
import json
import os
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

from browser_driver import PORT, check, console, until

HOSTILE = "<script>document.title='taken'</script><img src=x onerror=\"document.title='taken'\">'\"&"


class Registry(BaseHTTPRequestHandler):
    """A mock schema registry with two schemas."""

    SCHEMAS = {
        "/schemas/ids/1": {"schema": json.dumps({"type": "record", "name": "Bird", "fields": [
            {"name": "kind", "type": "string"}, {"name": "weight", "type": "int"}]})},
        "/schemas/ids/2": {"schemaType": "PROTOBUF", "schema": 'syntax = "proto3"; message Bird { string kind = 1; int32 weight = 2; }'},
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


def fill(cluster):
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
    cluster.start_client("consume", "birds", "--follow", client_id=HOSTILE)
    group = "readers <b>of</b> birds"
    cluster.dohle("groups", "reset", group, "--topic", "birds", "--to", "start", "--yes")
    return group


def browse_records(cluster, browser):
    def click(selector):
        browser.run(f"document.querySelector({json.dumps(selector)}).click()")

    def press(keys):
        actions = [{"type": kind, "value": key} for key in keys for kind in ("keyDown", "keyUp")]
        browser.request("POST", "/actions", {"actions": [{"type": "key", "id": "keys", "actions": actions}]})

    browser.open("/console/topics/birds")
    on_screen = "return [...document.querySelectorAll('.records tbody tr')].filter((row) => row.getBoundingClientRect().bottom <= 800).length"
    check("at least 20 records fit on a screen", browser.run(on_screen) >= 20)

    # A search covers the whole topic, or offers to continue.
    browser.open("/console/topics/birds?filter=value.number==2998")
    check("the search finds one of 3003", "1 found; searched 3,003 of 3,003 offsets. Done." in browser.text())
    press("j")
    until("the detail pane opens", lambda: '"number": 2998' in browser.text() and "Permanent link" in browser.text())
    browser.screenshot("search")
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
        browser.screenshot_layouts(name)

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
    browser.request("POST", "/actions", {"actions": [{"type": "key", "id": "keys", "actions": keys}]})
    until("it is found", lambda: "orders" in browser.text() and "birds" not in browser.text())

    # A message is written by the form, and shown.
    browser.open("/console/topics/orders/produce")
    browser.run("document.querySelector('textarea[name=value]').value = 'from a browser'; document.querySelector('button.first').click()")
    until("it is written", lambda: "Written to partition" in browser.text())
    browser.screenshot("produce")
    browser.request("POST", "/refresh", {})
    check("reloading does not write again", cluster.dohle("consume", "orders").count("from a browser") == 1)
    browser.run("document.querySelector('.note a').click()")
    until("it is shown", lambda: "from a browser" in browser.text())

    # A group whose lag changes while somebody looks.
    browser.open("/console/groups")
    browser.run("document.querySelector('tbody a').click()")
    until("the group is shown", lambda: "lag (records)" in browser.text())
    check("it has all to read", "3,003" in browser.text())
    until("the page says why", lambda: f"{group} has a lag of 3003 because it has no members" in browser.text())
    browser.screenshot("group-lagging")
    cluster.dohle("groups", "reset", group, "--topic", "birds", "--to", "end", "--yes")
    until("the page follows", lambda: browser.run("return document.querySelector('[data-field=lag]').textContent") == "0")
    browser.screenshot("group")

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
    browser.screenshot("refused")

    # A broker dies while the page is open.
    browser.open("/console")
    cluster.stop(1)
    until("the page says so", lambda: browser.run("return document.querySelector('[data-field=fenced_brokers]').textContent") == "1")
    until("the page says why", lambda: "broker 1 is down" in browser.text())
    browser.screenshot("overview-trouble")
    browser.open("/console/brokers")
    check("the broker is down", "down" in browser.text())
    browser.screenshot("brokers-trouble")

    # Without scripts the same can be read.
    browser.devtools("Emulation.setScriptExecutionDisabled", value=True)
    browser.open("/console")
    check("findings need no script", "broker 1 is down" in browser.text() and "Check the cluster for problems" in browser.text())

    browser.check_log()


def main():
    registry = HTTPServer(("127.0.0.1", PORT + 30), Registry)
    threading.Thread(target=registry.serve_forever, daemon=True).start()
    screenshots = sys.argv[2] if len(sys.argv) > 2 else "target/console"
    with console(sys.argv[1], screenshots, {"schema.registry.url": f"http://127.0.0.1:{PORT + 30}"}) as (cluster, browser):
        walk(cluster, browser, fill(cluster))


main()
