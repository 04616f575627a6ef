// Loads a file into the value of the write form. The file stays in the browser until the user submits the form.
//
// Text becomes UTF-8 with LF line ends, and other files become Base64. The status line names every change, and the user can choose another encoding.

import { grouped } from "./live.js";

const BYTES = "bytes";
const BYTE_ORDER_MARKS = { "255,254": "utf-16le", "254,255": "utf-16be" };
// Text has no control characters other than whitespace and the escape character of colored logs.
// oxlint-disable-next-line no-control-regex
const BINARY = /[\x00-\x08\x0e-\x1a\x1c-\x1f]/;

// Returns null unless the bytes are text in this encoding. A byte order mark is kept.
const decode = (bytes, encoding) => {
  try {
    const text = new TextDecoder(encoding, { fatal: true, ignoreBOM: true }).decode(bytes);
    return BINARY.test(text) ? null : text;
  } catch {
    return null;
  }
};

const encodingOf = (bytes) => {
  const encoding = BYTE_ORDER_MARKS[bytes.subarray(0, 2).join()] ?? "utf-8";
  return decode(bytes, encoding) === null ? BYTES : encoding;
};

const parseJson = (text) => {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
};

const isExported = (record) => typeof record?.offset === "number" && typeof record.partition === "number" && "topic" in record && ("value" in record || "value_base64" in record);

// Returns the value of the form's field `content`, and its description. One invalid line must not turn JSON Lines into a single value.
const detectContent = (text) => {
  const lines = text.split("\n").map((line) => line.trim()).filter((line) => line !== "");
  const first = parseJson(lines[0]);
  if (isExported(first)) return ["records", `${grouped(lines.length)} exported ${lines.length === 1 ? "record" : "records"}`];
  if (lines.length > 1 && first instanceof Object) return ["values", `${grouped(lines.length)} values, one per line`];
  return ["", lines.length > 1 ? `one value of ${grouped(lines.length)} lines` : "one value"];
};

const asText = (original, encoding) => {
  const value = original.replace(/^\ufeff+/, "").replace(/\r\r?\n|\r/g, "\n").replace(/(?<!\n)\n+$/, "");
  const [content, description] = detectContent(value);
  const changes = [
    encoding !== "utf-8" && "converted to UTF-8",
    original.startsWith("\ufeff") && "byte order mark removed",
    original.trimEnd().includes("\r") && "line ends changed to LF",
    content === "" && /[\r\n]$/.test(original) && "final line break removed",
  ].filter(Boolean);
  return { value, content, message: [description, ...changes].join("; ") };
};

const asBytes = (bytes) => {
  const value = btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));
  const hint = encodingOf(bytes) === BYTES ? ". If the file is text, choose its encoding" : "";
  return { value, content: "", format: "base64", message: `${grouped(bytes.length)} exact bytes, shown as Base64${hint}` };
};

const setUp = (picker) => {
  const [input, encoding, status] = ["input", "select", "p"].map((name) => picker.querySelector(name));
  const fields = input.form.elements;
  let file = null;
  // The format to restore when text replaces exact bytes.
  let textFormat = fields.as.value;

  const report = (message, isProblem) => Object.assign(status, { textContent: message, className: isProblem ? "bad" : "quiet" });

  const fill = () => {
    const text = encoding.value === BYTES ? "" : decode(file.bytes, encoding.value);
    if (text === null) {
      report(`${file.name} is not text in ${encoding.selectedOptions[0].text}. The value is unchanged.`, true);
      encoding.value = file.encoding;
      return;
    }
    file.encoding = encoding.value;
    const loaded = encoding.value === BYTES ? asBytes(file.bytes) : asText(text, encoding.value);
    fields.value.value = loaded.value;
    fields.content.value = loaded.content;
    fields.as.value = loaded.format ?? textFormat;
    fields.tombstone.checked = false;
    report(file.bytes.length === 0 ? `${file.name} is empty.` : `Loaded ${file.name}: ${loaded.message}.`, false);
  };

  const load = async (chosen) => {
    const maxBytes = Number(picker.dataset.maxBytes);
    if (chosen.size > maxBytes) throw new Error(`it exceeds ${grouped(maxBytes)} bytes; use dohle produce instead`);
    file = { name: chosen.name, bytes: new Uint8Array(await chosen.arrayBuffer()) };
    encoding.value = encodingOf(file.bytes);
    encoding.closest("label").hidden = false;
    fill();
  };

  input.addEventListener("change", () => {
    const [chosen] = input.files;
    if (chosen) load(chosen).catch((error) => report(`Cannot load ${chosen.name}: ${error.message}. The value is unchanged.`, true));
  });
  // Otherwise choosing the same file again, after editing it, would cause no event.
  input.addEventListener("click", () => { input.value = ""; });
  encoding.addEventListener("change", fill);
  fields.as.addEventListener("change", () => { textFormat = fields.as.value; });
  picker.hidden = false;
};

const picker = document.querySelector(".write-record .file");
if (picker) setUp(picker);
