-- The requests of scale_out.py, for wrk. Each thread talks to one node, and takes its own users in order, so that no
-- list comes from a cache until all users have had one.
local threads = {}
local users, items, pending = {}, {}, {}
local kind, thread_count, user

function setup(thread)
  local ports = {}
  for port in os.getenv("DOCENT_NODES"):gmatch(":(%d+)") do table.insert(ports, port) end
  thread.addr = wrk.lookup("127.0.0.1", ports[#threads % #ports + 1])[1]
  thread:set("number", #threads)
  table.insert(threads, thread)
end

function init(arguments)
  kind = arguments[1]
  for line in io.lines(arguments[2]) do
    local user_id, item_id = line:match("(%S+) (%S+)")
    table.insert(users, user_id)
    table.insert(items, item_id)
  end
  user_index = tonumber(arguments[3]) + number
  thread_count = tonumber(arguments[4])
  math.randomseed(user_index)
  good, bad = 0, 0
end

local function queue(method, path, body)
  table.insert(pending, wrk.format(method, path, { ["content-type"] = "application/json" }, body))
end

local function queue_events(events)
  if #events > 0 then queue("POST", "/v1/events", '{"events": [' .. table.concat(events, ",") .. "]}") end
end

local function queue_list(fields)
  queue("POST", "/v1/recommend", '{"n": 10, "deadline_ms": 30000, ' .. fields .. "}")
end

local function event(item, event_type, more_fields)
  return ('{"user_id": "%s", "item_id": "%s", "type": "%s"%s}'):format(user, item, event_type, more_fields or "")
end

local function random_item()
  return items[math.random(#items)]
end

-- A page reports ten impressions, one list in ten gets a click, and an item changes for one page view in twenty.
local function queue_feedback(list_id, body)
  local impressions, clicks = {}, {}
  for item in body:gmatch('{"id":"([^"]+)"') do
    local origin = (', "recommendation_id": "%s", "position": %d'):format(list_id, #impressions + 1)
    table.insert(impressions, event(item, "impression", origin))
    if math.random(100) == 1 then table.insert(clicks, event(item, "click", origin)) end
  end
  queue_events(impressions)
  queue_events(clicks)
  if math.random(20) == 1 then
    queue("PATCH", "/v1/items/" .. random_item(), ('{"attributes": {"bucket": %d}}'):format(math.random(0, 999)))
  end
end

function request()
  if #pending == 0 then
    user = users[user_index % #users + 1]
    user_index = user_index + thread_count
    if kind == "personal" then
      queue_list(('"user_id": "%s"'):format(user))
    elseif kind == "popular" then
      queue_list('"list": "popular"')
    else
      queue_events({ event(random_item(), "view") })
    end
    if kind == "page-view" then queue_list(('"user_id": "%s", "filter": "bucket < 900"'):format(user)) end
  end
  return table.remove(pending, 1)
end

function response(status, _, body)
  local list_id = body:match('"recommendation_id":"([^"]+)"')
  local is_complete_list = body:find('"degraded":[]', 1, true) and body:find('"score"', 1, true)
  if status ~= 200 or body:find('"outcome":"[^a]') or (list_id and not is_complete_list) then
    bad = bad + 1
  elseif kind ~= "page-view" then
    good = good + 1
  elseif list_id then
    good = good + 1
    queue_feedback(list_id, body)
  end
end

function done()
  local good_count, bad_count, used_user_count = 0, 0, 0
  for _, thread in ipairs(threads) do
    good_count = good_count + thread:get("good")
    bad_count = bad_count + thread:get("bad")
    used_user_count = math.max(used_user_count, thread:get("user_index"))
  end
  print("RESULT", good_count, bad_count, used_user_count)
end
