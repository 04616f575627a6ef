package main

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"dohle/compat/driver"

	"github.com/twmb/franz-go/pkg/kgo"
)

// shareMember is a member of a share group, with the records that it has and the acknowledgements that were refused.
type shareMember struct {
	*kgo.Client
	held    []*kgo.Record
	lock    sync.Mutex
	refused [][]any
}

func (m *shareMember) acknowledged(_ *kgo.Client, results kgo.ShareAckResults) {
	m.lock.Lock()
	defer m.lock.Unlock()
	for _, result := range results {
		if result.Err != nil {
			m.refused = append(m.refused, []any{result.Partition, result.Err.Error()})
		}
	}
}

func (m *shareMember) poll(timeoutMs int) (driver.Result, error) {
	ctx, cancel := within(timeoutMs)
	defer cancel()
	fetches := m.PollFetches(ctx)
	for _, failed := range fetches.Errors() {
		if !errors.Is(failed.Err, context.DeadlineExceeded) {
			return nil, failed.Err
		}
	}
	records := [][]any{}
	for _, record := range fetches.Records() {
		m.held = append(m.held, record)
		records = append(records, []any{record.Partition, record.Offset, record.DeliveryCount()})
	}
	return driver.Result{"records": records}, nil
}

func (m *shareMember) acknowledge(word string, each []string) (driver.Result, error) {
	for at, record := range m.held {
		if each != nil {
			word = each[at]
		}
		status, known := map[string]kgo.AckStatus{"ACCEPT": kgo.AckAccept, "RELEASE": kgo.AckRelease, "REJECT": kgo.AckReject}[word]
		if !known {
			return nil, fmt.Errorf("unknown acknowledgement %s", word)
		}
		record.Ack(status)
	}
	m.held = nil
	ctx, cancel := within(20000)
	defer cancel()
	if err := m.FlushAcks(ctx); err != nil {
		return nil, err
	}
	m.lock.Lock()
	defer m.lock.Unlock()
	refused := append([][]any{}, m.refused...)
	m.refused = nil
	return driver.Result{"errors": refused}, nil
}

func (c *client) addShareOperations(operations map[string]driver.Operation) {
	members := map[string]*shareMember{}
	operations["share_open"] = func(r driver.Request) (driver.Result, error) {
		m := &shareMember{}
		options := append(connection(c.bootstrap), kgo.ShareGroup(r.Group), kgo.ConsumeTopics(r.Topics...),
			kgo.ShareMaxRecords(r.MaxRecords), kgo.ShareMaxRecordsStrict(), kgo.ShareAckCallback(m.acknowledged))
		var err error
		m.Client, err = kgo.NewClient(options...)
		members[r.Member] = m
		return driver.Result{}, err
	}
	operations["share_poll"] = func(r driver.Request) (driver.Result, error) {
		return members[r.Member].poll(r.TimeoutMs)
	}
	operations["share_acknowledge"] = func(r driver.Request) (driver.Result, error) {
		return members[r.Member].acknowledge(r.Type, r.Types)
	}
	operations["share_close"] = func(r driver.Request) (driver.Result, error) {
		members[r.Member].Close()
		delete(members, r.Member)
		return driver.Result{}, nil
	}
}
