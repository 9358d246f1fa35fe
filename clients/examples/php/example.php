<?php
// Sends two events of a user and prints their recommendations, with a generated client (see docs/clients.md).
//
// Usage: php example.php USER_ID. It reads DOCENT_URLS, and optionally DOCENT_KEY and DOCENT_COLLECTION.

declare(strict_types=1);

require __DIR__ . '/docent/vendor/autoload.php';

use GuzzleHttp\Client;
use OpenAPI\Client\Api\{EventsApi, RecommendationsApi};
use OpenAPI\Client\Model\{BatchEvent, IngestEventsRequest, RecommendRequest};
use OpenAPI\Client\{ApiException, Configuration};

const MAX_ATTEMPTS = 8;
// An exception has the code 0 if no response arrived, and 200 if the response was cut off.
const RETRYABLE_CODES = [0, 200, 408, 429, 502, 503, 504];
const RETRYABLE_KINDS = ['overloaded', 'unavailable', 'not_leader', 'wrong_shard', 'deadline_exceeded', 'unknown'];

/** The clients of one node. */
final class Node
{
    public readonly EventsApi $events;
    public readonly RecommendationsApi $recommendations;

    public function __construct(string $url)
    {
        $headers = array_filter(['docent-collection' => getenv('DOCENT_COLLECTION')]);
        $http = new Client(['timeout' => 10, 'headers' => $headers]);
        $config = (new Configuration())->setHost($url)->setAccessToken(getenv('DOCENT_KEY') ?: '');
        // Docent reads `true` and `false` in a query string, where the default would send 1 and 0.
        Configuration::getDefaultConfiguration()->setBooleanFormatForQueryString(Configuration::BOOLEAN_FORMAT_STRING);
        $this->events = new EventsApi($http, $config);
        $this->recommendations = new RecommendationsApi($http, $config);
    }
}

/** Tries a call on one node after another. Use it only for calls that are safe to repeat. */
function retry(array $nodes, callable $call): mixed
{
    for ($attempt = 0; ; $attempt++) {
        try {
            return $call($nodes[$attempt % count($nodes)]);
        } catch (ApiException $error) {
            if (!in_array($error->getCode(), RETRYABLE_CODES, true) || $attempt + 1 === MAX_ATTEMPTS) {
                throw $error;
            }
            $headers = array_change_key_case($error->getResponseHeaders() ?? []);
            sleep((int) ($headers['retry-after'][0] ?? 0));
            usleep(100_000 << $attempt);
        }
    }
}

/** Fixes the id and the time before the first attempt, so that Docent recognizes a repeated event. */
function newEvent(string $userId, string $itemId, string $type): BatchEvent
{
    return new BatchEvent([
        'user_id' => $userId,
        'item_id' => $itemId,
        'type' => $type,
        'event_id' => bin2hex(random_bytes(16)),
        'timestamp' => (int) (microtime(true) * 1000),
    ]);
}

/** Repeats the batch until each event has a final result. Single events can fail although the status is 200. */
function sendEvents(array $nodes, array $events): array
{
    $request = new IngestEventsRequest(['events' => $events]);
    return retry($nodes, function (Node $node) use ($request): array {
        $results = $node->events->postEvents($request)->getResults();
        foreach ($results as $result) {
            if (in_array($result->getError()?->getKind(), RETRYABLE_KINDS, true)) {
                throw new ApiException($result->getError()->getMessage());
            }
        }
        return $results;
    });
}

if ($argc !== 2 || !getenv('DOCENT_URLS')) {
    throw new InvalidArgumentException('usage: DOCENT_URLS=URL,URL,... php example.php USER_ID');
}
$userId = $argv[1];
$nodes = array_map(fn (string $url) => new Node($url), explode(',', getenv('DOCENT_URLS')));

$events = [newEvent($userId, 'sencha', 'view'), newEvent($userId, 'teapot', 'purchase')];
foreach (sendEvents($nodes, $events) as $result) {
    echo "event {$result->getOutcome()}\n";
    if ($result->getError() !== null) {
        error_log("not stored: {$result->getError()->getMessage()}");
    }
}

$query = new RecommendRequest(['user_id' => $userId, 'n' => 5]);
$list = retry($nodes, fn (Node $node) => $node->recommendations->recommend($query));
foreach ($list->getItems() as $item) {
    echo "item {$item->getId()}\n";
}
