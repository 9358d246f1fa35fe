// The components that all views share. `LineChart` has its own module, so that only views with charts load its library.

import "./barList.css";
import "./controls.css";
import "./feedback.css";
import "./surfaces.css";
import "./table.css";

export { Age, RelativeTime } from "./Age";
export { ApiText } from "./ApiText";
export { Badge } from "./Badge";
export { BarList, type Bar } from "./BarList";
export { Button, IconButton, LinkButton } from "./Button";
export { Card } from "./Card";
export { CodeBlock, CopyButton } from "./CodeBlock";
export { ActionDialog, Dialog } from "./Dialog";
export { Facts, type Fact } from "./Facts";
export { Checkbox, SelectField, SliderField, TextAreaField, TextField, type Choice } from "./Field";
export { ErrorNotice, Notice } from "./Notice";
export { Page } from "./Page";
export { Permitted } from "./Permitted";
export { ProgressBar } from "./ProgressBar";
export { SegmentedControl } from "./SegmentedControl";
export { Stat } from "./Stat";
export { EmptyState, ErrorState, Loaded, LoadingState } from "./States";
export { Table, type Column } from "./Table";
export { Tabs } from "./Tabs";
export { showErrorToast, showToast, Toasts } from "./Toasts";
export type { Tone } from "./tone";
