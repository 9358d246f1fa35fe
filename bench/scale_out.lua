-- The requests of scale_out.py, for wrk. Each thread talks to one node, and takes its own users in order, so that no
-- list comes from a cache until all users have had one.
local threads, ports, pending = {}, {}, {}
local kind, thread_count, user
local ids, line_bytes, line_count
-- The current page view as JSON, if it belongs to the sample that scale_out.py looks up afterwards.
local sampled_page_view

for port in os.getenv("DOCENT_NODES"):gmatch(":(%d+)") do table.insert(ports, port) end

function setup(thread)
  local node = #threads % #ports + 1
  thread.addr = wrk.lookup("127.0.0.1", ports[node])[1]
  thread:set("node", node)
  thread:set("number", #threads)
  table.insert(threads, thread)
end

-- wrk starts each thread before it initializes the next, so any slow work here would give the first nodes more load.
function init(arguments)
  kind = arguments[1]
  ids = assert(io.open(arguments[2]))
  line_bytes = #ids:read("*l") + 1
  line_count = ids:seek("end") / line_bytes
  assert(line_count % 1 == 0, "the lines of the file of ids differ in length")
  user_index = tonumber(arguments[3]) + number
  thread_count = tonumber(arguments[4])
  math.randomseed(user_index)
  good, bad = 0, 0
  page_views = ""
end

-- Returns the user and the item of a line, counted from 0.
local function read_ids(index)
  ids:seek("set", index % line_count * line_bytes)
  return ids:read(line_bytes):match("(%S+) (%S+)")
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
  local _, item = read_ids(math.random(line_count))
  return item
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
  -- A click might be what gets a list stored, so the sample also has lists without one.
  if #clicks > 0 or good % 10 == 0 then
    sampled_page_view = ('["%s", "%s", %d, %d]'):format(user, list_id, #impressions, #clicks)
  end
  if math.random(20) == 1 then
    queue("PATCH", "/v1/items/" .. random_item(), ('{"attributes": {"bucket": %d}}'):format(math.random(0, 999)))
  end
end

function request()
  if #pending == 0 then
    -- Only now are all events of the previous page view acknowledged.
    if sampled_page_view then page_views = page_views .. "," .. sampled_page_view end
    sampled_page_view = nil
    user = read_ids(user_index)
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
    sampled_page_view = nil
  elseif kind ~= "page-view" then
    good = good + 1
  elseif list_id then
    good = good + 1
    queue_feedback(list_id, body)
  end
end

function done(summary)
  local bad_count = summary.errors.connect + summary.errors.read + summary.errors.write
  local used_user_count = 0
  local good_by_node = {}
  local sample = ""
  for _, thread in ipairs(threads) do
    local node = thread:get("node")
    good_by_node[node] = (good_by_node[node] or 0) + thread:get("good")
    bad_count = bad_count + thread:get("bad")
    used_user_count = math.max(used_user_count, thread:get("user_index"))
    sample = sample .. thread:get("page_views")
  end
  local report = 'RESULT {"good_by_node": [%s], "bad": %d, "used_user_count": %d, "page_views": [%s]}'
  print(report:format(table.concat(good_by_node, ","), bad_count, used_user_count, sample:sub(2)))
end
