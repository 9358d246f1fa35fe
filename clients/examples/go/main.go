// Sends two events of a user and prints their recommendations, with a generated client (see docs/clients.md).
//
// Usage: go run . USER_ID. It reads DOCENT_URLS, and optionally DOCENT_KEY and DOCENT_COLLECTION.
package main

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"

	"example.com/shop/docent"
)

const maxAttempts = 8

var retryableStatuses = map[int]bool{408: true, 429: true, 502: true, 503: true, 504: true}
var retryableKinds = map[string]bool{
	"overloaded": true, "unavailable": true, "not_leader": true, "wrong_shard": true,
	"deadline_exceeded": true, "unknown": true,
}

// cluster has one client for each node.
type cluster []*docent.APIClient

func connect(urls string) (nodes cluster) {
	for _, url := range strings.Split(urls, ",") {
		config := docent.NewConfiguration()
		config.Servers = docent.ServerConfigurations{{URL: url}}
		config.HTTPClient = &http.Client{Timeout: 10 * time.Second}
		if key := os.Getenv("DOCENT_KEY"); key != "" {
			config.AddDefaultHeader("Authorization", "Bearer "+key)
		}
		if collection := os.Getenv("DOCENT_COLLECTION"); collection != "" {
			config.AddDefaultHeader("docent-collection", collection)
		}
		nodes = append(nodes, docent.NewAPIClient(config))
	}
	return nodes
}

// retry tries a call on one node after another. Use it only for calls that are safe to repeat.
func retry[T any](
	ctx context.Context, nodes cluster, call func(*docent.APIClient) (T, *http.Response, error),
) (T, error) {
	for attempt := 0; ; attempt++ {
		result, response, err := call(nodes[attempt%len(nodes)])
		if err == nil {
			return result, nil
		}
		pause := 100 * time.Millisecond << attempt
		var refusal *docent.GenericOpenAPIError
		if errors.As(err, &refusal) && response != nil {
			if !retryableStatuses[response.StatusCode] {
				return result, fmt.Errorf("%s: %s", response.Status, refusal.Body())
			}
			seconds, _ := strconv.Atoi(response.Header.Get("Retry-After"))
			pause += time.Duration(seconds) * time.Second
		}
		if attempt+1 == maxAttempts {
			return result, err
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return result, ctx.Err()
		}
	}
}

// newEvent fixes the id and the time before the first attempt, so that Docent recognizes a repeated event.
func newEvent(userID, itemID, eventType string) docent.BatchEvent {
	id := make([]byte, 16)
	if _, err := rand.Read(id); err != nil {
		panic(err)
	}
	event := docent.NewBatchEvent(itemID)
	event.SetUserId(userID)
	event.SetType(eventType)
	event.SetEventId(hex.EncodeToString(id))
	event.SetTimestamp(time.Now().UnixMilli())
	return *event
}

// sendEvents repeats the batch until each event has a final result. Single events can fail although the status is 200.
func sendEvents(ctx context.Context, nodes cluster, events ...docent.BatchEvent) ([]docent.EventResult, error) {
	request := docent.IngestEventsRequest{Events: events}
	return retry(ctx, nodes, func(node *docent.APIClient) ([]docent.EventResult, *http.Response, error) {
		body, response, err := node.EventsAPI.PostEvents(ctx).IngestEventsRequest(request).Execute()
		for _, result := range body.GetResults() {
			if failure := result.GetError(); retryableKinds[failure.Kind] {
				return nil, response, errors.New(failure.Message)
			}
		}
		return body.GetResults(), response, err
	})
}

func main() {
	if len(os.Args) != 2 || os.Getenv("DOCENT_URLS") == "" {
		log.Fatal("usage: DOCENT_URLS=URL,URL,... go run . USER_ID")
	}
	userID := os.Args[1]
	nodes := connect(os.Getenv("DOCENT_URLS"))
	ctx := context.Background()

	results, err := sendEvents(ctx, nodes, newEvent(userID, "sencha", "view"), newEvent(userID, "teapot", "purchase"))
	if err != nil {
		log.Fatal(err)
	}
	for _, result := range results {
		fmt.Println("event", result.Outcome)
		if failure := result.Error.Get(); failure != nil {
			log.Println("not stored:", failure.Message)
		}
	}

	query := docent.NewRecommendRequest()
	query.SetUserId(userID)
	query.SetN(5)
	list, err := retry(ctx, nodes, func(node *docent.APIClient) (*docent.RecommendResponse, *http.Response, error) {
		return node.RecommendationsAPI.Recommend(ctx).RecommendRequest(*query).Execute()
	})
	if err != nil {
		log.Fatal(err)
	}
	for _, item := range list.Items {
		fmt.Println("item", item.Id)
	}
}
