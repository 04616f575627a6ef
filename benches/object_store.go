// A minimal in-memory S3 endpoint for the benchmarks. It shares the cores with the broker, so it does as little as possible: it
// implements only the requests that dohle sends, and checks neither signatures nor checksums.
//
// Usage: object_store PORT. It listens on loopback. `PUT /?delay=100ms` adds that delay to every later request.
// `GET /?counts` returns the numbers of requests and objects, without the delay.
//
// `object_store -inherit FD...` serves inherited listening sockets instead, which may belong to different network namespaces.
package main

import (
	"bytes"
	"encoding/xml"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const pageKeys = 1000

type store struct {
	delay   atomic.Int64
	mutex   sync.Mutex
	objects map[string][]byte
	// The keys of objects, in order.
	keys []string
	// The parts of each unfinished upload, by key and part number.
	parts map[string]map[int][]byte
	// Request counts, without multipart uploads.
	puts, gets, deletes, lists int
}

func (s *store) put(key string, data []byte) {
	if at, found := slices.BinarySearch(s.keys, key); !found {
		s.keys = slices.Insert(s.keys, at, key)
	}
	s.objects[key] = data
}

func (s *store) delete(key string) {
	if at, found := slices.BinarySearch(s.keys, key); found {
		s.keys = slices.Delete(s.keys, at, at+1)
	}
	delete(s.objects, key)
}

func (s *store) deleteMany(reply io.Writer, body []byte) error {
	var request struct {
		Keys []string `xml:"Object>Key"`
	}
	if err := xml.Unmarshal(body, &request); err != nil {
		return err
	}
	fmt.Fprint(reply, "<DeleteResult>")
	for _, key := range request.Keys {
		s.delete(key)
		fmt.Fprintf(reply, "<Deleted><Key>%s</Key></Deleted>", key)
	}
	fmt.Fprint(reply, "</DeleteResult>")
	return nil
}

// list writes one page. dohle's keys need no XML escaping.
func (s *store) list(reply io.Writer, prefix, after string, delimited bool) {
	fmt.Fprint(reply, "<ListBucketResult>")
	at, _ := slices.BinarySearch(s.keys, max(prefix, after+"\x00"))
	for count := 0; at < len(s.keys) && strings.HasPrefix(s.keys[at], prefix); count++ {
		if count == pageKeys {
			fmt.Fprintf(reply, "<NextContinuationToken>%s</NextContinuationToken>", s.keys[at-1])
			break
		}
		key := s.keys[at]
		if name, _, nested := strings.Cut(key[len(prefix):], "/"); nested && delimited {
			fmt.Fprintf(reply, "<CommonPrefixes><Prefix>%s%s/</Prefix></CommonPrefixes>", prefix, name)
			at, _ = slices.BinarySearch(s.keys, prefix+name+"/\xff")
			continue
		}
		fmt.Fprintf(reply, "<Contents><Key>%s</Key><Size>%d</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>",
			key, len(s.objects[key]))
		at++
	}
	fmt.Fprint(reply, "</ListBucketResult>")
}

func (s *store) completeUpload(key string) {
	parts := make([][]byte, len(s.parts[key]))
	for index := range parts {
		parts[index] = s.parts[key][index+1]
	}
	s.put(key, bytes.Join(parts, nil))
	delete(s.parts, key)
}

// execute returns the status and the body of the response.
func (s *store) execute(request *http.Request, body []byte) (int, []byte) {
	_, key, _ := strings.Cut(request.URL.Path[1:], "/")
	query, method := request.URL.Query(), request.Method
	var reply bytes.Buffer
	s.mutex.Lock()
	defer s.mutex.Unlock()
	switch {
	case query.Has("delay"):
		delay, err := time.ParseDuration(query.Get("delay"))
		if err != nil {
			return http.StatusBadRequest, []byte(err.Error())
		}
		s.delay.Store(int64(delay))
	case query.Has("counts"):
		fmt.Fprintf(&reply, `{"put":%d,"get":%d,"delete":%d,"list":%d,"objects":%d}`, s.puts, s.gets, s.deletes, s.lists, len(s.objects))
	case query.Has("list-type"):
		s.lists++
		s.list(&reply, query.Get("prefix"), max(query.Get("start-after"), query.Get("continuation-token")), query.Has("delimiter"))
	case query.Has("delete"):
		s.deletes++
		if err := s.deleteMany(&reply, body); err != nil {
			return http.StatusBadRequest, []byte(err.Error())
		}
	case query.Has("uploads"):
		s.parts[key] = map[int][]byte{}
		reply.WriteString("<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>")
	case query.Has("uploadId") && s.parts[key] == nil:
		return http.StatusNotFound, []byte("<Error><Code>NoSuchUpload</Code></Error>")
	case query.Has("uploadId") && method == http.MethodPut:
		number, _ := strconv.Atoi(query.Get("partNumber"))
		s.parts[key][number] = body
	case query.Has("uploadId") && method == http.MethodPost:
		s.completeUpload(key)
		reply.WriteString("<CompleteMultipartUploadResult><ETag>1</ETag></CompleteMultipartUploadResult>")
	case query.Has("uploadId"):
		delete(s.parts, key)
	case method == http.MethodPut:
		s.puts++
		s.put(key, body)
	case method == http.MethodDelete:
		s.deletes++
		s.delete(key)
	default:
		s.gets++
		if data, found := s.objects[key]; found {
			return http.StatusOK, data
		}
		return http.StatusNotFound, []byte("<Error><Code>NoSuchKey</Code></Error>")
	}
	return http.StatusOK, reply.Bytes()
}

func (s *store) ServeHTTP(response http.ResponseWriter, request *http.Request) {
	if request.URL.RawQuery != "counts" {
		time.Sleep(time.Duration(s.delay.Load()))
	}
	body := make([]byte, max(request.ContentLength, 0))
	if _, err := io.ReadFull(request.Body, body); err != nil || request.ContentLength < 0 {
		http.Error(response, "the body is incomplete or has no length", http.StatusBadRequest)
		return
	}
	status, data := s.execute(request, body)
	header := response.Header()
	var first, last int
	if n, _ := fmt.Sscanf(request.Header.Get("Range"), "bytes=%d-%d", &first, &last); n == 2 && status == http.StatusOK {
		if last = min(last, len(data)-1); first > last {
			response.WriteHeader(http.StatusRequestedRangeNotSatisfiable)
			return
		}
		header.Set("Content-Range", fmt.Sprintf("bytes %d-%d/%d", first, last, len(data)))
		status, data = http.StatusPartialContent, data[first:last+1]
	}
	header.Set("Content-Length", strconv.Itoa(len(data)))
	header.Set("Content-Type", "application/octet-stream")
	header.Set("ETag", `"1"`)
	header.Set("Last-Modified", "Thu, 01 Jan 2026 00:00:00 GMT")
	response.WriteHeader(status)
	// A failed write means that the client has disconnected.
	_, _ = response.Write(data)
}

func serveInherited(descriptor string, handler http.Handler) error {
	number, err := strconv.Atoi(descriptor)
	if err != nil {
		return err
	}
	listener, err := net.FileListener(os.NewFile(uintptr(number), "listener"))
	if err != nil {
		return err
	}
	return http.Serve(listener, handler)
}

func main() {
	handler := &store{objects: map[string][]byte{}, parts: map[string]map[int][]byte{}}
	switch {
	case len(os.Args) == 2:
		log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Args[1], handler))
	case len(os.Args) > 2 && os.Args[1] == "-inherit":
		failures := make(chan error)
		for _, descriptor := range os.Args[2:] {
			go func() { failures <- serveInherited(descriptor, handler) }()
		}
		log.Fatal(<-failures)
	default:
		log.Fatal("usage: object_store PORT | object_store -inherit FD...")
	}
}
