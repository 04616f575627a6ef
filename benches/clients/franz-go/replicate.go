package main

import (
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
)

// replicate changes a topic's replication factor without a throttle, and keeps its leaders. It does not wait for the copies.
func replicate(ctx context.Context, args []string) (figures, error) {
	set, bootstrap, topic := flags("replicate")
	count := set.Int("replicas", 1, "the new replication factor")
	if err := set.Parse(args); err != nil {
		return nil, err
	}
	client, err := connect(*bootstrap)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	admin := kadm.NewClient(client)
	metadata, err := admin.Metadata(ctx, *topic)
	if err != nil {
		return nil, err
	}
	var request kadm.AlterPartitionAssignmentsReq
	metadata.Topics.EachPartition(func(partition kadm.PartitionDetail) {
		others := slices.DeleteFunc(metadata.Brokers.NodeIDs(), func(id int32) bool { return id == partition.Leader })
		request.Assign(*topic, partition.Partition, append([]int32{partition.Leader}, others[:*count-1]...))
	})
	responses, err := admin.AlterPartitionAssignments(ctx, request)
	if err != nil {
		return nil, err
	}
	if err := responses.Error(); err != nil {
		return nil, err
	}
	// Until a broker's metadata has the new replicas, it would report that all are in sync.
	return untilReplicas(ctx, "replicate", []string{"-bootstrap", *bootstrap, "-topic", *topic}, func(partitions []kadm.PartitionDetail, _ int) bool {
		return !slices.ContainsFunc(partitions, func(partition kadm.PartitionDetail) bool { return len(partition.Replicas) != *count })
	})
}
