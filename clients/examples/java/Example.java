// Sends two events of a user and prints their recommendations, with a generated client (see docs/clients.md).
//
// Usage: java Example.java USER_ID. It reads DOCENT_URLS, and optionally DOCENT_KEY and DOCENT_COLLECTION.

import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Set;
import java.util.UUID;
import org.openapitools.client.ApiClient;
import org.openapitools.client.ApiException;
import org.openapitools.client.api.EventsApi;
import org.openapitools.client.api.RecommendationsApi;
import org.openapitools.client.model.BatchEvent;
import org.openapitools.client.model.EventResult;
import org.openapitools.client.model.IngestEventsRequest;
import org.openapitools.client.model.RecommendRequest;

public class Example {
    static final int MAX_ATTEMPTS = 8;
    /** An exception without an HTTP status, such as that of a lost connection, has the code 0. */
    static final Set<Integer> RETRYABLE_CODES = Set.of(0, 408, 429, 502, 503, 504);
    static final Set<String> RETRYABLE_KINDS =
            Set.of("overloaded", "unavailable", "not_leader", "wrong_shard", "deadline_exceeded", "unknown");

    /** The clients of one node. Each keeps its own connections, so create them once. */
    record Node(EventsApi events, RecommendationsApi recommendations) {}

    interface Call<T> {
        T on(Node node) throws ApiException;
    }

    static Node connect(String url) {
        var client = new ApiClient();
        client.updateBaseUri(url);
        client.setConnectTimeout(Duration.ofSeconds(10));
        client.setReadTimeout(Duration.ofSeconds(10));
        client.setRequestInterceptor(request -> {
            if (System.getenv("DOCENT_KEY") != null) {
                request.header("Authorization", "Bearer " + System.getenv("DOCENT_KEY"));
            }
            if (System.getenv("DOCENT_COLLECTION") != null) {
                request.header("docent-collection", System.getenv("DOCENT_COLLECTION"));
            }
        });
        return new Node(new EventsApi(client), new RecommendationsApi(client));
    }

    /** Tries a call on one node after another. Use it only for calls that are safe to repeat. */
    static <T> T retry(List<Node> nodes, Call<T> call) throws ApiException, InterruptedException {
        for (int attempt = 0; ; attempt++) {
            try {
                return call.on(nodes.get(attempt % nodes.size()));
            } catch (ApiException error) {
                if (!RETRYABLE_CODES.contains(error.getCode()) || attempt + 1 == MAX_ATTEMPTS) {
                    throw error;
                }
                var headers = error.getResponseHeaders();
                long seconds = headers == null ? 0 : headers.firstValueAsLong("Retry-After").orElse(0);
                Thread.sleep(seconds * 1000 + (100L << attempt));
            }
        }
    }

    /** Fixes the id and the time before the first attempt, so that Docent recognizes a repeated event. */
    static BatchEvent newEvent(String userId, String itemId, String type) {
        return new BatchEvent().userId(userId).itemId(itemId).type(type)
                .eventId(UUID.randomUUID().toString())
                .timestamp(System.currentTimeMillis());
    }

    /** Repeats the batch until each event has a final result. Single events can fail although the status is 200. */
    static List<EventResult> sendEvents(List<Node> nodes, List<BatchEvent> events)
            throws ApiException, InterruptedException {
        var request = new IngestEventsRequest().events(events);
        return retry(nodes, node -> {
            var results = node.events().postEvents(request).getResults();
            for (var result : results) {
                if (result.getError() != null && RETRYABLE_KINDS.contains(result.getError().getKind())) {
                    throw new ApiException(result.getError().getMessage());
                }
            }
            return results;
        });
    }

    public static void main(String[] args) throws ApiException, InterruptedException {
        if (args.length != 1 || System.getenv("DOCENT_URLS") == null) {
            throw new IllegalArgumentException("usage: DOCENT_URLS=URL,URL,... java Example.java USER_ID");
        }
        var userId = args[0];
        var nodes = Arrays.stream(System.getenv("DOCENT_URLS").split(",")).map(Example::connect).toList();

        var events = List.of(newEvent(userId, "sencha", "view"), newEvent(userId, "teapot", "purchase"));
        for (var result : sendEvents(nodes, events)) {
            System.out.println("event " + result.getOutcome());
            if (result.getError() != null) {
                System.err.println("not stored: " + result.getError().getMessage());
            }
        }

        var query = new RecommendRequest().userId(userId).n(5);
        var list = retry(nodes, node -> node.recommendations().recommend(query));
        for (var item : list.getItems()) {
            System.out.println("item " + item.getId());
        }
    }
}
