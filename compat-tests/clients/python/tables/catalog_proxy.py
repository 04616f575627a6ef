"""A proxy for a REST catalog. It requires OAuth or SigV4, and loses the responses to some commits."""

import hashlib
import hmac
import json
import re
from base64 import b64encode
from collections import Counter
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import cycle
from threading import Thread
from urllib.parse import parse_qsl, quote, urlsplit

# The OAuth client, and also the AWS access key.
CLIENT, SECRET = "dohle", "dummydummydummydummy"
FAULTS = ("closed after commit", "504 after commit", "503 before commit")


class CatalogProxy(ThreadingHTTPServer):
    def __init__(self, catalog: str, authentication: str) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.catalog, self.authentication = catalog, authentication
        # Assigning another token revokes the current one.
        self.token = "first-token"
        self.faults = cycle([step for fault in FAULTS for step in (fault, None, None)])
        self.counts: Counter[str | None] = Counter()
        Thread(target=self.serve_forever, daemon=True).start()


class Handler(BaseHTTPRequestHandler):
    server: CatalogProxy

    def handle_request(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.path == "/v1/oauth/tokens":
            self.issue_token(dict(parse_qsl(body.decode())))
        elif self.is_signed(body) if self.server.authentication == "sigv4" else self.has_token():
            self.forward(body)
        else:
            self.server.counts["rejected"] += 1
            self.fail(401, "NotAuthorizedException")

    do_GET = do_HEAD = do_POST = do_DELETE = handle_request

    def has_token(self) -> bool:
        return self.headers["Authorization"] == f"Bearer {self.server.token}"

    def issue_token(self, form: dict[str, str]) -> None:
        basic = "Basic " + b64encode(f"{CLIENT}:{SECRET}".encode()).decode()
        is_client = (form.get("client_id"), form.get("client_secret")) == (CLIENT, SECRET) or self.headers["Authorization"] == basic
        if is_client and form.get("grant_type") == "client_credentials":
            self.respond(200, json.dumps({"access_token": self.server.token, "token_type": "bearer", "expires_in": 3600}).encode())
        else:
            self.respond(401, b'{"error": "invalid_client"}')

    def is_signed(self, body: bytes) -> bool:
        pattern = rf"AWS4-HMAC-SHA256 Credential={CLIENT}/(\d+/us-east-1/glue/aws4_request), ?SignedHeaders=(\S+), ?Signature=(\w+)"
        match = re.fullmatch(pattern, self.headers.get("Authorization", ""))
        if not match or "host" not in match[2].split(";"):
            return False
        scope, names, signature = match.groups()
        url = urlsplit(self.path)
        query = "&".join(f"{quote(name, '')}={quote(value, '')}" for name, value in sorted(parse_qsl(url.query, keep_blank_values=True)))
        headers = "".join(f"{name}:{' '.join(self.headers.get(name, '').split())}\n" for name in names.split(";"))
        # Every service except S3 encodes the path a second time.
        request = "\n".join([self.command, quote(url.path), query, headers, names, hashlib.sha256(body).hexdigest()])
        text = "\n".join(["AWS4-HMAC-SHA256", self.headers.get("X-Amz-Date", ""), scope, hashlib.sha256(request.encode()).hexdigest()])
        key = f"AWS4{SECRET}".encode()
        for part in [*scope.split("/"), text]:
            key = hmac.digest(key, part.encode(), "sha256")
        return key.hex() == signature

    def forward(self, body: bytes) -> None:
        fault = next(self.server.faults) if b'"add-snapshot"' in body else None
        self.server.counts[fault] += 1
        if fault == "503 before commit":
            self.fail(503, "ServiceUnavailableException")
            return
        connection = HTTPConnection(urlsplit(self.server.catalog).netloc, timeout=60)
        connection.request(self.command, self.path, body or None, {"Content-Type": "application/json"})
        response = connection.getresponse()
        content = response.read()
        connection.close()
        if fault == "504 after commit":
            self.fail(504, "CommitStateUnknownException")
        elif fault is None:
            self.respond(response.status, content)

    def fail(self, status: int, kind: str) -> None:
        self.respond(status, json.dumps({"error": {"message": "returned by the test's proxy", "type": kind, "code": status}}).encode())

    def respond(self, status: int, body: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
