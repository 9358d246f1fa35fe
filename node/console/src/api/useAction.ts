// Changes something through the API.

import { useMutation, useQueryClient } from "@tanstack/react-query";
import { useEffect, useRef } from "react";
import { showErrorToast } from "@/ui/Toasts";
import { errorStatus } from "./errors";

export interface Action<Input, Output> {
  /** Starts the action, unless it is running with the same input. It never throws: a failure appears in `error`. */
  run(input: Input): void;
  isRunning: boolean;
  result: Output | undefined;
  error: Error | undefined;
  reset(): void;
}

export interface ActionOptions<Output> {
  /** Names the action in the toast that reports a failure after the viewer has left, as in "Revoke key". */
  name?: string;
  /** `isShown` is false if the viewer has left the component meanwhile. */
  onSuccess?(result: Output, isShown: boolean): void;
  onError?(error: Error): void;
}

/** Wraps a call that changes something. Afterwards, all data on the screen is read again. */
export function useAction<Input = void, Output = void>(
  perform: (input: Input) => Promise<Output>,
  { name, onSuccess, onError }: ActionOptions<Output> = {},
): Action<Input, Output> {
  const queryClient = useQueryClient();
  const isShown = useIsMounted();
  // The second click of a double click arrives before React has rendered `isRunning`.
  const runningInputs = useRef(new Set<Input>());

  function reportFailure(error: Error) {
    // The sign-in page explains a refused credential, and an abort is the viewer's own wish.
    const isExplained = errorStatus(error) === 401 || error.name === "AbortError";
    if (onError !== undefined) {
      onError(error);
    } else if (!isShown.current && !isExplained) {
      showErrorToast(error, name);
    }
  }

  const mutation = useMutation({
    mutationFn: (input: Input) => perform(input),
    onSuccess: (result) => onSuccess?.(result, isShown.current),
    onError: reportFailure,
    onSettled: (_result, _error, input) => {
      runningInputs.current.delete(input);
      // A call that timed out may have been applied, so failures cause a refresh too.
      void queryClient.invalidateQueries();
    },
  });

  function run(input: Input) {
    if (!runningInputs.current.has(input)) {
      runningInputs.current.add(input);
      mutation.mutate(input);
    }
  }

  return {
    run,
    isRunning: mutation.isPending,
    result: mutation.data,
    error: mutation.error ?? undefined,
    reset: mutation.reset,
  };
}

function useIsMounted() {
  const isMounted = useRef(false);
  useEffect(() => {
    isMounted.current = true;
    return () => {
      isMounted.current = false;
    };
  }, []);
  return isMounted;
}
