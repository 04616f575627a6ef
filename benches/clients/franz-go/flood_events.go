// The records of `flood -codec`: keyed JSON events, compressed and framed as the common clients do it.

package main

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"

	"github.com/klauspost/compress/snappy"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const eventBytes = 240

// A codec's index is its id in a batch's attributes.
var codecNames = []string{"none", "gzip", "snappy", "lz4", "zstd"}

type framing int

const (
	javaFraming framing = iota
	librdkafkaFraming
	goFraming
	framings
)

func encodeEvents(count int) (body []byte) {
	actions := []string{"view", "click", "search", "add_to_cart"}
	for i := range count {
		user := rand.IntN(1_000_000)
		value := fmt.Sprintf(`{"time":%d,"user":%d,"session":"%016x","action":"%s","page":"/catalog/items/%d",`+
			`"referrer":"https://shop.example/search?q=%d","browser":"Mozilla/5.0 (X11; Linux x86_64)","ms":%d}`,
			1_800_000_000_000_000+rand.Int64N(5000), user, rand.Uint64(), actions[rand.IntN(len(actions))],
			rand.IntN(50_000), rand.IntN(900), rand.IntN(3000))
		record := kmsg.Record{OffsetDelta: int32(i), Key: fmt.Append(nil, "user-", user), Value: fmt.Appendf(nil, "%-*s", eventBytes, value)}
		record.Length = int32(len(record.AppendTo(nil)) - 1)
		body = record.AppendTo(body)
	}
	return body
}

// compress declares the block and window sizes of the client, because they determine a decoder's buffers.
func compress(body []byte, codec string, client framing) ([]byte, error) {
	var out bytes.Buffer
	var writer io.WriteCloser
	var err error
	switch {
	case codec == "none":
		return body, nil
	case codec == "gzip":
		writer = gzip.NewWriter(&out)
	case codec == "snappy" && client == javaFraming:
		framed := []byte("\x82SNAPPY\x00\x00\x00\x00\x01\x00\x00\x00\x01")
		for chunk := range slices.Chunk(body, 32<<10) {
			block := snappy.Encode(nil, chunk)
			framed = append(binary.BigEndian.AppendUint32(framed, uint32(len(block))), block...)
		}
		return framed, nil
	case codec == "snappy":
		return snappy.Encode(nil, body), nil
	case codec == "lz4" && client == goFraming:
		writer = lz4.NewWriter(&out)
	case codec == "lz4":
		frame := lz4.NewWriter(&out)
		writer, err = frame, frame.Apply(lz4.BlockSizeOption(lz4.Block64Kb), lz4.ChecksumOption(false))
	case codec == "zstd" && client == goFraming:
		writer, err = zstd.NewWriter(&out, zstd.WithWindowSize(64<<10))
	case codec == "zstd":
		// A streaming encoder declares its window, and not the size of the content.
		stream, err := zstd.NewWriter(&out, zstd.WithWindowSize(2<<20), zstd.WithEncoderCRC(false))
		if err != nil {
			return nil, err
		}
		_, err = stream.Write(body)
		err = errors.Join(err, stream.Flush(), stream.Close())
		return out.Bytes(), err
	default:
		err = fmt.Errorf("unknown codec %q; use one of %v", codec, codecNames)
	}
	if err != nil {
		return nil, err
	}
	_, err = writer.Write(body)
	err = errors.Join(err, writer.Close())
	return out.Bytes(), err
}
