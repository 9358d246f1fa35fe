// Changes something through the API.

import { useMutation, useQueryClient } from "@tanstack/react-query";

export interface Action<Input, Output> {
  /** Starts the action. It never throws: a failure appears in `error`. */
  run(input: Input): void;
  isRunning: boolean;
  result: Output | undefined;
  error: Error | undefined;
  reset(): void;
}

export interface ActionCallbacks<Output> {
  onSuccess?(result: Output): void;
  onError?(error: Error): void;
}

/** Wraps a call that changes something. Afterwards, all data on the screen is read again. */
export function useAction<Input = void, Output = void>(
  perform: (input: Input) => Promise<Output>,
  { onSuccess, onError }: ActionCallbacks<Output> = {},
): Action<Input, Output> {
  const queryClient = useQueryClient();
  const mutation = useMutation({
    mutationFn: (input: Input) => perform(input),
    onSuccess: (result) => onSuccess?.(result),
    onError: (error) => onError?.(error),
    // A call that timed out may have been applied, so failures cause a refresh too.
    onSettled: () => void queryClient.invalidateQueries(),
  });
  return {
    run: mutation.mutate,
    isRunning: mutation.isPending,
    result: mutation.data,
    error: mutation.error ?? undefined,
    reset: mutation.reset,
  };
}
