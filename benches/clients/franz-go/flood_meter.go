// The figures of `flood`. The measurement follows the warm-up without a pause, so the brokers cannot empty their buffers.

package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const compilerCheckInterval = 2 * time.Second

// A phase ends with the first acknowledgment that reaches either limit.
type phaseLimit struct {
	time  time.Duration
	bytes int64
}

type floodCounters struct {
	at                             time.Time
	bytes, requests, consumed      int64
	brokerCPU, compilerCPU, ownCPU float64
}

type floodMeter struct {
	warmUp, measure phaseLimit
	// The stat files of the brokers, and of their JIT compiler threads.
	brokers, compilers []string
	warmShare          float64
	supervised         bool
	interrupted        atomic.Bool
	consumed           atomic.Int64
	end                atomic.Pointer[floodCounters]

	lock                  sync.Mutex
	phaseStart, lastCheck *floodCounters
	measuring             bool
	unsent                int
	bytes, requests       int64
	samples, deliveries   []time.Duration
	failure               error
}

func (meter *floodMeter) start() {
	meter.phaseStart, meter.measuring = meter.counters(), meter.warmUp.time == 0 && !meter.supervised
}

func (meter *floodMeter) watch(pid string) error {
	meter.brokers = append(meter.brokers, filepath.Join("/proc", pid, "stat"))
	threads, err := filepath.Glob(filepath.Join("/proc", pid, "task/*/stat"))
	for _, path := range threads {
		// Other threads may exit at any time.
		if stat, _ := os.ReadFile(path); strings.Contains(string(stat), " CompilerThre") {
			meter.compilers = append(meter.compilers, path)
		}
	}
	return err
}

func (meter *floodMeter) cpuSecondsOf(statFiles []string) (seconds float64) {
	for _, path := range statFiles {
		stat, err := os.ReadFile(path)
		if err != nil {
			meter.failure = err
			continue
		}
		// User and system time, in hundredths of a second.
		for _, field := range strings.Fields(string(stat[strings.LastIndex(string(stat), ")")+1:]))[11:13] {
			ticks, _ := strconv.ParseFloat(field, 64)
			seconds += ticks / 100
		}
	}
	return seconds
}

func (meter *floodMeter) counters() *floodCounters {
	return &floodCounters{
		at: time.Now(), bytes: meter.bytes, requests: meter.requests, consumed: meter.consumed.Load(),
		brokerCPU: meter.cpuSecondsOf(meter.brokers), compilerCPU: meter.cpuSecondsOf(meter.compilers), ownCPU: cpuSeconds(),
	}
}

func compilerShare(from, to *floodCounters) float64 {
	return (to.compilerCPU - from.compilerCPU) / max(to.brokerCPU-from.brokerCPU, 0.01)
}

// shouldRestart reports that this measurement can no longer count as warm, but that a new one probably would.
func (meter *floodMeter) shouldRestart(now time.Time) bool {
	previous := cmp.Or(meter.lastCheck, meter.phaseStart)
	if meter.warmShare == 0 || now.Sub(previous.at) < compilerCheckInterval {
		return false
	}
	meter.lastCheck = meter.counters()
	progress := now.Sub(meter.phaseStart.at).Seconds() / meter.measure.time.Seconds()
	return compilerShare(meter.phaseStart, meter.lastCheck)*progress >= meter.warmShare &&
		compilerShare(previous, meter.lastCheck) < meter.warmShare
}

// abandon records the remaining requests of a schedule, with the time that they have waited so far.
func (meter *floodMeter) abandon(due time.Time, every time.Duration) {
	meter.lock.Lock()
	defer meter.lock.Unlock()
	for ; !meter.endedBefore(due); due = due.Add(every) {
		meter.samples = append(meter.samples, time.Since(due))
		meter.unsent++
	}
}

func (meter *floodMeter) acknowledge(due time.Time, bytes int) {
	now := time.Now()
	meter.lock.Lock()
	defer meter.lock.Unlock()
	meter.bytes += int64(bytes)
	meter.requests++
	reached := func(limit phaseLimit) bool {
		return now.Sub(meter.phaseStart.at) >= limit.time || meter.bytes-meter.phaseStart.bytes >= limit.bytes
	}
	if meter.measuring {
		meter.samples = append(meter.samples, now.Sub(due))
		if meter.end.Load() == nil && (reached(meter.measure) || meter.interrupted.Load() || meter.shouldRestart(now)) {
			meter.end.Store(meter.counters())
		}
	} else if reached(meter.warmUp) {
		meter.phaseStart, meter.measuring = meter.counters(), true
		if meter.supervised {
			fmt.Println("measuring")
		}
	}
}

// deliver records that a reader has received a batch.
func (meter *floodMeter) deliver(due time.Time) {
	latency := time.Since(due)
	meter.lock.Lock()
	defer meter.lock.Unlock()
	if meter.measuring {
		meter.deliveries = append(meter.deliveries, latency)
	}
}

func (meter *floodMeter) endedBefore(due time.Time) bool {
	end := meter.end.Load()
	return end != nil && end.at.Before(due)
}

func (meter *floodMeter) report(requestsInFlight int) (figures, error) {
	meter.lock.Lock()
	defer meter.lock.Unlock()
	if len(meter.samples) == 0 {
		return nil, errors.New("no request was acknowledged after the warm-up")
	}
	from, to := meter.phaseStart, meter.end.Load()
	seconds, bytes := to.at.Sub(from.at).Seconds(), float64(to.bytes-from.bytes)
	result := latencies(meter.samples)
	if len(meter.deliveries) > 0 {
		for name, value := range latencies(meter.deliveries) {
			result["delivery_"+name] = value
		}
	}
	result["seconds"] = seconds
	result["mb_per_s"] = bytes / 1e6 / seconds
	result["consumed_mb_per_s"] = float64(to.consumed-from.consumed) / 1e6 / seconds
	result["per_s"] = float64(to.requests-from.requests) / seconds
	result["cpu_s_per_gb"] = (to.brokerCPU - from.brokerCPU) / (bytes / 1e9)
	result["client_cpu_share"] = (to.ownCPU - from.ownCPU) / seconds
	result["bytes_in_flight"] = float64(meter.bytes / meter.requests * int64(requestsInFlight))
	result["cpu_us_per_request"] = (to.brokerCPU - from.brokerCPU) * 1e6 / float64(to.requests-from.requests)
	result["total_bytes"] = float64(meter.bytes)
	result["total_requests"] = float64(meter.requests)
	result["unsent"] = float64(meter.unsent)
	if len(meter.compilers) > 0 {
		result["compiler_percent"] = 100 * compilerShare(from, to)
	}
	return result, meter.failure
}
