"""Image readers: photographs, DICOM, folders and labels tables. Start at `folder`."""
