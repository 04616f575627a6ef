// The figures of `flood`. The measurement follows the warm-up without a pause, so the brokers cannot empty their buffers.

package main

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// A phase ends with the first acknowledgment that reaches either limit.
type phaseLimit struct {
	time  time.Duration
	bytes int64
}

type floodCounters struct {
	at                        time.Time
	bytes, requests, consumed int64
	brokerCPU, ownCPU         float64
}

type floodMeter struct {
	warmUp, measure phaseLimit
	pids            []int
	supervised      bool
	interrupted     atomic.Bool
	consumed        atomic.Int64
	end             atomic.Pointer[floodCounters]

	lock            sync.Mutex
	phaseStart      *floodCounters
	warm            bool
	bytes, requests int64
	samples         []time.Duration
	failure         error
}

func (meter *floodMeter) start() {
	meter.phaseStart, meter.warm = meter.counters(), meter.warmUp.time == 0 && !meter.supervised
}

func (meter *floodMeter) counters() *floodCounters {
	now := floodCounters{at: time.Now(), bytes: meter.bytes, requests: meter.requests, consumed: meter.consumed.Load(), ownCPU: cpuSeconds()}
	for _, pid := range meter.pids {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		if err != nil {
			meter.failure = err
			continue
		}
		// User and system time, in hundredths of a second.
		for _, field := range strings.Fields(string(stat[strings.LastIndex(string(stat), ")")+1:]))[11:13] {
			ticks, _ := strconv.ParseFloat(field, 64)
			now.brokerCPU += ticks / 100
		}
	}
	return &now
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
	if meter.warm {
		meter.samples = append(meter.samples, now.Sub(due))
		if meter.end.Load() == nil && (reached(meter.measure) || meter.interrupted.Load()) {
			meter.end.Store(meter.counters())
		}
	} else if reached(meter.warmUp) {
		meter.phaseStart, meter.warm = meter.counters(), true
		if meter.supervised {
			fmt.Println("measuring")
		}
	}
}

func (meter *floodMeter) endedBefore(due time.Time) bool {
	end := meter.end.Load()
	return end != nil && end.at.Before(due)
}

func (meter *floodMeter) report(requestsInFlight int) (figures, error) {
	if len(meter.samples) == 0 {
		return nil, errors.New("no request was acknowledged after the warm-up")
	}
	meter.end.CompareAndSwap(nil, meter.counters())
	from, to := meter.phaseStart, meter.end.Load()
	seconds, bytes := to.at.Sub(from.at).Seconds(), float64(to.bytes-from.bytes)
	result := latencies(meter.samples)
	result["seconds"] = seconds
	result["mb_per_s"] = bytes / 1e6 / seconds
	result["consumed_mb_per_s"] = float64(to.consumed-from.consumed) / 1e6 / seconds
	result["per_s"] = float64(to.requests-from.requests) / seconds
	result["cpu_s_per_gb"] = (to.brokerCPU - from.brokerCPU) / (bytes / 1e9)
	result["client_cpu_share"] = (to.ownCPU - from.ownCPU) / seconds
	result["bytes_in_flight"] = float64(meter.bytes / meter.requests * int64(requestsInFlight))
	return result, meter.failure
}
