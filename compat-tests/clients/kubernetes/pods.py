"""Validates Kubernetes objects, and translates their StatefulSet into arguments of `podman run`.

    pods.py MANIFEST DIR IMAGE

For each pod, DIR/NAME.pod gets one argument per line. DIR/probes gets the ports and paths of the probes.
DIR/secrets/NAME/KEY holds the Secrets. A key that already exists keeps its value.
"""

import os
import re
import sys
from pathlib import Path

import kubernetes_validate
import yaml

OLDEST_AND_NEWEST = ["1.28", "1.37"]
NAMESPACE = "default"


def load(text):
    return [one for one in yaml.safe_load_all(text) if one]


def of_kind(objects, kind):
    return {one["metadata"]["name"]: one for one in objects if one["kind"] == kind}


def validate(objects, versions):
    for version in versions:
        for one in objects:
            # The schemas of operators are not part of Kubernetes, and the chart omits admission policies before 1.30.
            is_omitted = version == "1.28" and "AdmissionPolicy" in one["kind"]
            if not is_omitted and not one["apiVersion"].startswith(("monitoring.coreos.com/", "cert-manager.io/")):
                kubernetes_validate.validate(one, version, strict=True)


def check_references(objects):
    """Checks what the schemas cannot, and returns the StatefulSet."""
    (stateful,) = of_kind(objects, "StatefulSet").values()
    template = stateful["spec"]["template"]
    pods = [labels(stateful, index) for index in range(stateful["spec"]["replicas"])]
    for one in objects:
        if one["kind"] in ("Service", "PodDisruptionBudget", "StatefulSet"):
            selector = one["spec"]["selector"]
            assert any(selector.get("matchLabels", selector).items() <= pod.items() for pod in pods), f"{one['kind']} selects no pod"
    # Only a headless Service gives pods their names, and they need them before they are ready.
    headless = of_kind(objects, "Service")[stateful["spec"]["serviceName"]]["spec"]
    assert headless["clusterIP"] == "None" and headless["publishNotReadyAddresses"]
    assert {"cpu", "memory"} <= template["spec"]["containers"][0]["resources"]["requests"].keys()
    return stateful


def labels(stateful, index):
    return stateful["spec"]["template"]["metadata"]["labels"] | {
        "statefulset.kubernetes.io/pod-name": f"{stateful['metadata']['name']}-{index}",
        "apps.kubernetes.io/pod-index": str(index),
        "topology.kubernetes.io/zone": f"zone-{index % 3}",
    }


def environment(container, fields, secrets):
    found = {}
    for source in container.get("envFrom", []):
        found |= {key.name: key.read_text() for key in (secrets / source["secretRef"]["name"]).iterdir()}
    for variable in container["env"]:
        source = variable.get("valueFrom", {})
        if "fieldRef" in source:
            value = fields[source["fieldRef"]["fieldPath"]]
        elif "secretKeyRef" in source:
            value = (secrets / source["secretKeyRef"]["name"] / source["secretKeyRef"]["key"]).read_text()
        else:
            value = re.sub(r"\$\((\w+)\)", lambda name: found[name[1]], variable["value"])
        found[variable["name"]] = value
    return found


def generate_secrets(objects, out):
    """Stands in for the Job that runs `dohle kubernetes-secret`."""
    for job in of_kind(objects, "Job").values():
        name, *keys = job["spec"]["template"]["spec"]["containers"][0]["args"]
        (out / "secrets" / name).mkdir(parents=True, exist_ok=True)
        for key in keys:
            if not (out / "secrets" / name / key).exists():
                (out / "secrets" / name / key).write_text(os.urandom(16).hex())


def volume_source(volume, annotations, out):
    if "secret" in volume:
        return out / "secrets" / volume["secret"]["secretName"]
    directory = out / "configs" / annotations["dohle/config-checksum"]
    for item in volume["downwardAPI"]["items"]:
        path, field = directory / item["path"], item["fieldRef"]["fieldPath"]
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("" if field == "metadata.name" else annotations[field.split("'")[1]])
    return directory


def arguments(objects, stateful, index, out):
    template = stateful["spec"]["template"]
    (container,) = template["spec"]["containers"]
    pod = f"{stateful['metadata']['name']}-{index}"
    fields = {"metadata.name": pod, "metadata.namespace": NAMESPACE, "status.hostIP": "127.0.0.1"}
    fields |= {f"metadata.labels['{name}']": value for name, value in labels(stateful, index).items()}
    volumes = {claim["metadata"]["name"]: out / f"{pod}.disk" for claim in stateful["spec"]["volumeClaimTemplates"]}
    for volume in template["spec"].get("volumes", []):
        volumes[volume["name"]] = volume_source(volume, template["metadata"]["annotations"], out)

    user, limits = template["spec"]["securityContext"], container["securityContext"]
    found = [f"--hostname={pod}", f"--user={user['runAsUser']}:{user['runAsGroup']}"]
    found += [f"--network-alias={pod}.{stateful['spec']['serviceName']}{domain}" for domain in ["", f".{NAMESPACE}.svc"]]
    found += [f"--env={name}={value}" for name, value in environment(container, fields, out / "secrets").items()]
    # A changed annotation restarts the pod.
    found += [f"--label={name}={value}" for name, value in template["metadata"]["annotations"].items() if "\n" not in value]
    found += [f"--cap-drop={name}" for name in limits["capabilities"]["drop"]]
    found += [f"--read-only={limits['readOnlyRootFilesystem']}".lower(), "--read-only-tmpfs=false"]
    for mount in container["volumeMounts"]:
        found.append(f"--volume={volumes[mount['name']]}:{mount['mountPath']}:{'ro' if mount.get('readOnly') else 'rw'}")
    for service in of_kind(objects, "Service").values():
        if service["spec"].get("type") == "NodePort" and service["spec"]["selector"].items() <= labels(stateful, index).items():
            found += [f"--publish={port['nodePort']}:{port['port']}" for port in service["spec"]["ports"]]
    return found


def main(manifest, out, image):
    objects = load(manifest.read_text())
    validate(objects, OLDEST_AND_NEWEST)
    stateful = check_references(objects)
    (container,) = stateful["spec"]["template"]["spec"]["containers"]
    generate_secrets(objects, out)
    for old in out.glob("*.pod"):
        old.unlink()
    for index in range(stateful["spec"]["replicas"]):
        lines = [*arguments(objects, stateful, index, out), image, *container.get("args", [])]
        (out / f"{stateful['metadata']['name']}-{index}.pod").write_text("".join(f"{line}\n" for line in lines))
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    probes = [container[probe]["httpGet"] for probe in ["livenessProbe", "readinessProbe"]]
    (out / "probes").write_text("".join(f"{ports[probe['port']]}{probe['path']}\n" for probe in probes))


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]), sys.argv[3])
