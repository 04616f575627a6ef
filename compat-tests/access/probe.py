"""Sends each line of the file `requests` as each caller, and prints the status codes.

    probe.py URL CALLER...

A caller is `anonymous`, `cross-site`, `token`, `password:USER` or `certificate:USER`.
"""

import base64
import http.client
import ssl
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from pathlib import Path


@cache
def tls_context(user: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations("ca.crt")
    if user:
        context.load_cert_chain(f"{user}.pem")
    return context


def status(url: str, caller: str, request: str) -> str:
    scheme, address = url.split("://")
    kind, _, user = caller.partition(":")
    headers = {
        "anonymous": {},
        "certificate": {},
        "cross-site": {"Origin": "http://other.example"},
        "token": {"Authorization": "Bearer secret"},
        "password": {"Authorization": "Basic " + base64.b64encode(f"{user}:secret".encode()).decode()},
    }[kind]
    if scheme == "https":
        connection = http.client.HTTPSConnection(address, timeout=120, context=tls_context(user if kind == "certificate" else ""))
    else:
        connection = http.client.HTTPConnection(address, timeout=120)
    method, path, body = f"{request} ".split(" ", 2)
    connection.request(method, path, body.strip() or None, headers)
    response = connection.getresponse()
    response.read()
    connection.close()
    return str(response.status)


def main() -> None:
    url, *callers = sys.argv[1:]
    requests = [line for line in Path(__file__).with_name("requests").read_text().splitlines() if line and not line.startswith("#")]

    def row(request: str) -> str:
        return " ".join([*(status(url, caller, request) for caller in callers), request])

    # Some reads wait for a second sample, so they overlap. Changes run in order.
    with ThreadPoolExecutor(4) as pool:
        print(*pool.map(row, [request for request in requests if request.startswith("GET")]), sep="\n")
    print(*(row(request) for request in requests if not request.startswith("GET")), sep="\n")


if __name__ == "__main__":
    main()
